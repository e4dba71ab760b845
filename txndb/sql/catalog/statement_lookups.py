"""What a READ COMMITTED transaction keeps of its statements' catalog look-ups (rule Y7).

The lease has the look-ups of the running statement. At its end they move here, as whole sets. Qualified keys (`uses`)
are only computed while DDL is under way, so other statements pay little.
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.uses import Keys, Use, qualified


class StatementLookups:
    """The look-ups of a transaction's earlier statements, and what is known about the running one."""

    may_write = False
    """Whether the running statement is more than a plain query (`Use.BEFORE_WRITE`)."""
    has_written = False
    """Whether it writes or locks."""
    is_exact = False
    """Whether it works with descriptors instead of plans, so that no change of what it looks up may be ignored."""
    has_defined = False
    """Whether it has changed the catalog."""

    def __init__(self) -> None:
        self.of_ddl: dict[Keys, object] = {}
        self.of_writers: dict[Keys, object] = {}
        self.of_cursors: dict[Keys, object] = {}
        """The look-ups of all statements since the last moment at which no cursor was open."""
        self.of_queries: dict[Keys, object] = {}

    def running_keys(self, lookups: Keys, *, may_write: bool = False) -> Keys:
        """Return the keys that the running statement holds for some of its look-ups."""
        keys = qualified(lookups, Use.RUNNING)
        if may_write or self.may_write or self.has_written:
            keys = keys.union(qualified(lookups, Use.BEFORE_WRITE), qualified(lookups, Use.WRITTEN))
        return keys

    def noted_keys(self, noted: Iterable[LookupKey]) -> Keys:
        """Do the same for the look-ups that it has made outside a plan."""
        lookups = frozenset(noted)
        return lookups | self.running_keys(lookups) if self.is_exact else self.running_keys(lookups)

    def kept_keys(self) -> set[LookupKey]:
        """Return the keys that earlier statements hold."""
        keys = set[LookupKey]().union(*self.of_ddl)
        for lookups in self.of_writers:
            keys |= qualified(lookups, Use.WRITTEN)
        for lookups in self.of_cursors:
            keys.update(qualified(lookups, Use.RUNNING), qualified(lookups, Use.BEFORE_WRITE))
        return keys

    def has_seen(self, keys: Keys) -> bool:
        """Return whether DDL with these keys should wait for the transaction, if it can (`Use.FINISHED`)."""
        finished = (*self.of_queries, *self.of_writers)
        return any(not qualified(lookups, Use.FINISHED).isdisjoint(keys) for lookups in finished)

    def undo_writers(self, count: int) -> None:
        """Keep only the first `count` sets of `of_writers`, because a savepoint has undone the later statements."""
        while len(self.of_writers) > count:
            lookups, _ = self.of_writers.popitem()
            self.of_queries[lookups] = None
