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


def is_setting_without_effect(name: str) -> bool:
    patterns = (pattern for one in declarations()["settings"].values() for pattern in one.get("settings", ()))
    return any(fnmatchcase(name.lower(), pattern) for pattern in patterns)
