"""The descriptions that pg_settings shows."""

from __future__ import annotations

import tomllib
from functools import cache
from pathlib import Path

from txndb.sql.catalog.without_effect import setting_declaration


@cache
def _descriptions() -> dict[str, str]:
    return tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))


@cache
def describe_setting(name: str) -> str:
    """Return what a setting does, or that it is accepted without effect."""
    declaration = setting_declaration(name)
    if declaration is None:
        return _descriptions()[name]
    effect = "only part of its usual effect" if "what" in declaration else "no effect"
    return f"txndb accepts this setting for compatibility with PostgreSQL, but it has {effect}."
