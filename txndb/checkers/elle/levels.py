"""The lattice of isolation levels, and what each anomaly rules out. Sources: Adya; Bailis et al. (VLDB 2013); Elle.

    strict_serializable ────────────┐
        │                           │
    strong_session_serializable   strong_snapshot_isolation
        │               └───────────┤
        │               strong_session_snapshot_isolation
    serializable                    │
        │       └────────── snapshot_isolation
    repeatable_read                 │
        └───────────┬───────────────┘
              read_committed
                    │
             read_uncommitted

Ruling out a level also rules out every level above it. `repeatable_read` is Adya's PL-2.99, which forbids cycles
with an anti-dependency on an item. It is neither above nor below `snapshot_isolation`. For example, it forbids write
skew, which snapshot isolation allows.

A verdict names the first level in `CHAIN` that the history can test and does not contradict, or `none` if there is
no such level. A history without invocations has no real-time order, so it cannot test strict serializability. A
history in which no process ran two transactions cannot test session guarantees.

Every cycle without two adjacent rw edges rules out snapshot isolation. At that level, a ww or wr edge means that the
first transaction committed before the second started. An rw edge means that the first started before the second
committed. If each rw edge is followed by ww or wr, time would increase all the way around the cycle, which is
impossible. The argument extends to the strong variants, because a real-time edge also means that the first
transaction committed before the second started.
"""

from __future__ import annotations

from collections.abc import Iterable

READ_UNCOMMITTED = "read_uncommitted"
READ_COMMITTED = "read_committed"
REPEATABLE_READ = "repeatable_read"
SNAPSHOT = "snapshot_isolation"
SESSION_SNAPSHOT = "strong_session_snapshot_isolation"
STRONG_SNAPSHOT = "strong_snapshot_isolation"
SERIALIZABLE = "serializable"
SESSION_SERIALIZABLE = "strong_session_serializable"
STRICT = "strict_serializable"

BELOW: dict[str, tuple[str, ...]] = {
    STRICT: (SESSION_SERIALIZABLE, STRONG_SNAPSHOT),
    SESSION_SERIALIZABLE: (SERIALIZABLE, SESSION_SNAPSHOT),
    STRONG_SNAPSHOT: (SESSION_SNAPSHOT,),
    SESSION_SNAPSHOT: (SNAPSHOT,),
    SERIALIZABLE: (REPEATABLE_READ, SNAPSHOT),
    SNAPSHOT: (READ_COMMITTED,),
    REPEATABLE_READ: (READ_COMMITTED,),
    READ_COMMITTED: (READ_UNCOMMITTED,),
    READ_UNCOMMITTED: (),
}
"""The levels, strongest first, each mapped to the levels directly below it."""

CHAIN = (
    STRICT,
    SESSION_SERIALIZABLE,
    SERIALIZABLE,
    SNAPSHOT,
    REPEATABLE_READ,
    READ_COMMITTED,
    READ_UNCOMMITTED,
)
"""The levels a verdict may name, in the order in which they are tried."""

_ALIASES = {"strong_serializable": STRICT, "strict": STRICT, "rr": REPEATABLE_READ, "si": SNAPSHOT}

RULES_OUT: dict[str, tuple[str, ...]] = {
    "G0": (READ_UNCOMMITTED,),
    "duplicate-elements": (READ_UNCOMMITTED,),
    "G1a": (READ_COMMITTED,),
    "G1b": (READ_COMMITTED,),
    "G1c": (READ_COMMITTED,),
    "future-read": (READ_COMMITTED,),
    "dirty-update": (READ_COMMITTED,),
    "incompatible-order": (READ_COMMITTED,),
    "cyclic-versions": (READ_COMMITTED,),
    "internal": (SNAPSHOT, REPEATABLE_READ),
    "lost-update": (SNAPSHOT, REPEATABLE_READ),
    "G-single-item": (SNAPSHOT, REPEATABLE_READ),
    "G-nonadjacent-item": (SNAPSHOT, REPEATABLE_READ),
    "G2-item": (REPEATABLE_READ,),
    "G2": (SERIALIZABLE,),
    "duplicate-appends": (),
    "duplicate-writes": (),
}
"""The weakest levels that each anomaly rules out. Contradictory reads (incompatible-order) are allowed under read
uncommitted, where one of them may be a dirty read. No level allows duplicate elements.
"""

for _kind in ("cyclic-versions", "G0", "G1c", "G-single-item", "G-nonadjacent-item"):
    RULES_OUT[_kind + "-process"] = (SESSION_SNAPSHOT, SESSION_SERIALIZABLE)
    RULES_OUT[_kind + "-realtime"] = (STRONG_SNAPSHOT, STRICT)
RULES_OUT["G2-item-process"] = (SESSION_SERIALIZABLE,)
RULES_OUT["G2-item-realtime"] = (STRICT,)


def severity(kind: str) -> int:
    """Rank an anomaly: the weaker the level that it rules out, the higher the rank. Return -1 if it rules out none."""
    return max((list(BELOW).index(level) for level in RULES_OUT[kind]), default=-1)


def canonical(level: str) -> str:
    """Return the canonical name for any spelling of a level (`Strict-Serializable`, `strong-serializable`, …).

    Raises:
        ValueError: There is no such level.
    """
    name = level.strip().lower().replace("-", "_").replace(" ", "_")
    name = _ALIASES.get(name, name)
    if name not in BELOW:
        raise ValueError(f"unknown isolation level {level!r}; expected one of {', '.join(BELOW)}")
    return name


def holding(ruled_out: Iterable[str]) -> dict[str, bool]:
    """Return whether each level still holds, given that `ruled_out` and all levels above them do not."""
    dead = set(ruled_out)
    for level in reversed(BELOW):
        if dead.intersection(BELOW[level]):
            dead.add(level)
    return {level: level not in dead for level in BELOW}


def weakest(holds: dict[str, bool], *, sessions: bool, real_time: bool) -> str:
    """Return the strongest level that holds and that the history is able to test, or "none".

    A history can test session guarantees only if some process ran more than one transaction (`sessions`). It can test
    strict serializability only if it records when transactions were invoked (`real_time`).
    """
    silent = {SESSION_SERIALIZABLE: not sessions, STRICT: not real_time}
    return next((level for level in CHAIN if holds[level] and not silent.get(level, False)), "none")
