"""Finds the routines that a stored definition may call, directly or through other routines and views."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable

from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import referenced_ids
from txndb.sql.catalog.descriptors import FunctionDesc, ViewDesc
from txndb.sql.catalog.snapshot import Catalog

_WORD = re.compile(r"\w+")


class RoutineCalls:
    """The calls within one database.

    The text of a routine is taken to use every routine and view whose name it contains, or all of them if it has an
    EXECUTE.
    """

    def __init__(self, catalog: Catalog, database_id: int) -> None:
        self._catalog = catalog
        self._by_word: dict[str, set[int]] = defaultdict(set)
        """The routines and views by the first word of their names, or by "" if a name has none."""
        untracked = catalog.tracking(None)
        for named in (*untracked.functions(database_id), *untracked.views(database_id)):
            self._by_word[next(iter(_WORD.findall(named.name.lower())), "")].add(named.id)
            self._by_word["execute"].add(named.id)
        self._callees: dict[int, set[int]] = {}

    def of(self, definition: Definition | None) -> set[int]:
        """Return the ids of the routines that a definition may call."""
        return self.reached_from(definition.used_ids if definition is not None else ())

    def reached_from(self, object_ids: Iterable[int]) -> set[int]:
        """Return the ids of the routines among these objects, and of all that they may call."""
        reached = set()
        queue = sorted(object_ids)
        seen = set(queue)
        # The look-ups are tracked, so a transaction conflicts with a concurrent change of these routines (rule D9).
        for user in map(self._catalog.by_id, queue):
            if isinstance(user, FunctionDesc):
                reached.add(user.id)
                unseen = self._callees_of(user) - seen
            elif isinstance(user, ViewDesc):
                unseen = referenced_ids(user) - seen
            else:
                continue
            seen |= unseen
            queue += sorted(unseen)
        return reached

    def reads_view(self, function: FunctionDesc) -> bool:
        """Return whether a routine may itself read a view."""
        return any(
            isinstance(self._catalog.by_id(one), ViewDesc) for one in sorted(self._callees_of(function))
        )

    def _callees_of(self, function: FunctionDesc) -> set[int]:
        if function.id not in self._callees:
            words = {"", *_WORD.findall(function.body.lower())} & self._by_word.keys()
            self._callees[function.id] = referenced_ids(function).union(
                *map(self._by_word.__getitem__, words)
            )
        return self._callees[function.id]
