"""Names the parts of a table that is restored under a new name, so that it can stand beside the original."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import SequenceDesc, TableDesc
from txndb.sql.types.representations import NAME_BYTES_MAX


class NewNames:
    """If `orders` becomes `saved`, then `orders_pkey` becomes `saved_pkey`, and `by_day` becomes `saved_by_day`.

    A number is added if `is_taken` says that a schema, given by its id in the source, has such a name.
    """

    def __init__(self, root: TableDesc, name: str, is_taken: Callable[[int, str], bool]) -> None:
        self._root = root
        self._name = name
        self._is_taken = is_taken
        self._given = {(root.schema_id, name)}

    def rename(self, relation: TableDesc | SequenceDesc) -> TableDesc | SequenceDesc:
        """Rename the table, or one of its partitions, children or sequences."""
        schema_id = relation.schema_id
        name = self._name if relation.id == self._root.id else self._derive(schema_id, relation.name)
        if isinstance(relation, SequenceDesc):
            return replace(relation, name=name)
        for index in relation.all_indexes:
            relation = relation.with_index(replace(index, name=self._derive(schema_id, index.name)))
        statistics = tuple(
            replace(one, name=self._derive(schema_id, one.name)) for one in relation.statistics
        )
        return replace(relation, name=name, statistics=statistics)

    def _derive(self, schema_id: int, old_name: str) -> str:
        stem = f"{self._name}_{old_name.removeprefix(self._root.name + '_')}".encode()
        for number in count():
            suffix = str(number or "")
            name = stem[: NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix
            if (schema_id, name) not in self._given and not self._is_taken(schema_id, name):
                break
        self._given.add((schema_id, name))
        return name
