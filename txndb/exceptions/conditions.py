"""PostgreSQL's condition names, such as `unique_violation`, which PL/pgSQL and the driver's exception classes use."""

from __future__ import annotations

from functools import cache
from pathlib import Path


@cache
def codes_by_condition() -> dict[str, list[str]]:
    """Map each condition name to its SQLSTATEs. A few names have two."""
    codes: dict[str, list[str]] = {}
    for line in Path(__file__).with_suffix(".tables").read_text("utf-8").splitlines()[1:]:
        code, name = line.split()
        codes.setdefault(name, []).append(code)
    return codes
