"""Lets a program keep its own attributes on a connection, unless it probably expects the driver to act on one."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from txndb.client.errors import warn

_SETTABLE: Final = ("autocommit", "isolation_level", "read_only", "deferrable", "row_factory")
_SIMILARITY_MIN: Final = 0.85
_SYNONYMS: Final = dict.fromkeys(("isolation", "transaction_isolation"), "isolation_level")
_ADVICE: Final = {
    "cursor_factory": "set row_factory instead",
    "server_cursor_factory": "pass a name to cursor() instead",
    "text_factory": "call loaders.register instead",
    "prepare_threshold": "the driver decides which statements to prepare",
    "prepared_max": "the driver decides which statements to prepare",
}


def check_new_attribute(name: str) -> None:
    """Refuse a misspelled mode, because its loss could discard or permit writes. Warn of another driver's attribute."""
    if meant := _SYNONYMS.get(name) or _suggest(name):
        raise AttributeError(f"a connection has no attribute {name}: did you mean {meant}?")
    if advice := _ADVICE.get(name):
        warn(f"the attribute {name} has no effect on a connection: {advice}")


@lru_cache(maxsize=256)
def _suggest(name: str) -> str:
    from difflib import get_close_matches

    # A name with a whole word more, such as `old_isolation_level`, is the program's own.
    candidates = [known for known in _SETTABLE if len(name) <= len(known) + 2]
    matches = get_close_matches(name.lower(), candidates, n=1, cutoff=_SIMILARITY_MIN)
    return matches[0] if matches else ""
