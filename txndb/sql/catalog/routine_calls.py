"""Finds the routines that a stored definition may call, directly or through other routines."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable

from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import referenced_ids
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.snapshot import Catalog

_WORD = re.compile(r"\w+")


class RoutineCalls:
    """The calls within one database.

    The text of a routine is taken to call every routine whose name it contains, or all of them if it has an EXECUTE.
    """

    def __init__(self, catalog: Catalog, database_id: int) -> None:
        self._catalog = catalog
        self._by_word: dict[str, set[int]] = defaultdict(set)
        """The routines by the first word of their names, or by "" if a name has none."""
        for function in catalog.tracking(None).functions(database_id):
            self._by_word[next(iter(_WORD.findall(function.name.lower())), "")].add(function.id)
            self._by_word["execute"].add(function.id)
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
        for function in map(self._catalog.by_id, queue):
            if isinstance(function, FunctionDesc):
                reached.add(function.id)
                unseen = self._callees_of(function) - seen
                seen |= unseen
                queue += sorted(unseen)
        return reached

    def _callees_of(self, function: FunctionDesc) -> set[int]:
        if function.id not in self._callees:
            words = {"", *_WORD.findall(function.body.lower())} & self._by_word.keys()
            self._callees[function.id] = referenced_ids(function).union(
                *map(self._by_word.__getitem__, words)
            )
        return self._callees[function.id]
