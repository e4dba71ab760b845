"""Compares the events of two runs of one plan, which must be the same if the test is repeatable."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from textwrap import shorten
from typing import Final

from txndb.testing.history import Event

_NAMING: Final = re.compile(
    r"""((?:^|;)\s*
        (?: SAVEPOINT | RELEASE (?:\s+SAVEPOINT)? | ROLLBACK\s+TO (?:\s+SAVEPOINT)? | DECLARE | CLOSE
          | (?:FETCH|MOVE) [^;"]*? \s(?:FROM|IN) )
        \s+)
        ("[^"]+"|\w+)""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches the start of a statement about a savepoint or a cursor, and that object's name."""
_SHOWN_CHARS_MAX: Final = 200


def _with_numbered_names(events: Sequence[Event]) -> Iterator[Event]:
    """Number each client's savepoints and cursors. Libraries name them after threads, or with global counters."""
    names: dict[str, list[str]] = {}
    for event in events:
        parts = _NAMING.split(event.text) if event.is_statement else [event.text]
        known = names.setdefault(event.actor, [])
        for at in range(2, len(parts), 3):
            if parts[at - 1].rpartition(";")[2].split()[0].upper() in ("SAVEPOINT", "DECLARE"):
                known.insert(0, parts[at])
            parts[at] = f"#{len(known) - known.index(parts[at])}" if parts[at] in known else "#0"
        yield event._replace(text="".join(parts))


def _describe(event: Event | None) -> str:
    if event is None:
        return "nothing"
    return (
        f'"{shorten(event.text, _SHOWN_CHARS_MAX)}" of {event.actor or "the cluster"} at {event.time_s:.6f} s'
    )


def first_difference(first: Sequence[Event], second: Sequence[Event]) -> str:
    """Return a sentence about the first events that differ, or "" if the runs are the same."""
    for one, other in zip_longest(_with_numbered_names(first), _with_numbered_names(second)):
        if one != other:
            return f"Where the first run had {_describe(one)}, the second had {_describe(other)}."
    return ""
