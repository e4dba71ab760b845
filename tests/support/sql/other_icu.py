"""Simulates a different ICU version, because test machines have only one installed."""

from __future__ import annotations

from txndb.sql.types import icu


def change_finnish_keys(monkeypatch, *, only: str | None = None) -> None:
    """Change the Finnish sort keys but not the collator version, as the upgrade from ICU 72 to 73 does.

    If `only` is given, only that string's key changes.
    """
    original = icu.collator
    changed = icu.Collator("fi")
    old_key = changed.key
    changed.key = lambda text: b"\x07" + old_key(text) if only in (None, text) else old_key(text)
    monkeypatch.setattr(icu, "collator", lambda locale: changed if locale == "fi" else original(locale))
