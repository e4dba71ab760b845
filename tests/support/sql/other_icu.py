"""Stands in for a second ICU library, which the test machines do not have."""

from __future__ import annotations

from txndb.sql.types import icu


def change_finnish_keys(monkeypatch, *, only: str | None = None) -> None:
    """Give all texts, or `only` one, other keys under the same collator version, as ICU 73 does after ICU 72."""
    original = icu.collator
    changed = icu.Collator("fi")
    old_key = changed.key
    changed.key = lambda text: b"\x07" + old_key(text) if only in (None, text) else old_key(text)
    monkeypatch.setattr(icu, "collator", lambda locale: changed if locale == "fi" else original(locale))
