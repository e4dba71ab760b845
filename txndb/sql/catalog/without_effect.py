"""Warnings about features that are accepted but have no effect. `without_effect.toml` lists these features."""

from __future__ import annotations

import tomllib
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import Any


@cache
def declarations() -> dict[str, dict[str, dict[str, Any]]]:
    """Return the entries of `without_effect.toml` by section and key."""
    return tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))


def warning(section: str, key: str, given: str) -> str:
    """Return the warning for a feature without effect, which the statement spelled as `given`."""
    return f"{given} has no effect: {declarations()[section][key]['warning']}"


def setting_declaration(name: str) -> dict[str, Any] | None:
    """Return the entry that declares a setting to be without effect, or None if the setting has its effect."""
    for declaration in declarations()["settings"].values():
        if any(fnmatchcase(name.lower(), pattern) for pattern in declaration.get("settings", ())):
            return declaration
    return None


def is_setting_without_effect(name: str) -> bool:
    return setting_declaration(name) is not None
