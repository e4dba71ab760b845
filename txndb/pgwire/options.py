"""Finds the session settings in the parameters of a startup message."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_OPTION: Final = re.compile(r"(?:-c\s*|--)([A-Za-z0-9_.\-]+)(?:=((?:\\.|[^\s\\])*))?")
PROTOCOL_OPTION_PREFIX: Final = "_pq_."


def startup_settings(parameters: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that are parameters themselves, and those within the parameter `options`."""
    settings: dict[str, str] = {}
    for name, value in parameters.items():
        if name == "options":
            for option in _OPTION.finditer(value):
                if option[2] is not None:
                    settings[option[1].replace("-", "_")] = re.sub(r"\\(.)", r"\1", option[2])
        elif name not in ("user", "database", "replication") and not name.startswith(PROTOCOL_OPTION_PREFIX):
            settings[name] = value
    return settings


def malformed_options(options: str) -> str:
    """Return the parts of the parameter `options` that set nothing."""
    return " ".join(_OPTION.sub(lambda option: option[0] if option[2] is None else "", options).split())
