"""The shared rows of one object in one system relation, and what a session sees of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.descriptors import Descriptor
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import CacheInputs, Catalog
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo
from txndb.sql.executor.spill.sizes import HASH_ENTRY_BYTES, value_bytes
from txndb.sql.system.relations import CONDITIONS, Row
from txndb.sql.system.sections import Later
from txndb.sql.types.core import USER_TYPE_OWNERS

PackedRow = tuple[Datum, ...]
Pack = Callable[[Row], PackedRow]

INPUT_BYTES: Final = 100
"""The memory of one look-up key in `CacheInputs`."""
_PIECE_BYTES: Final = 350
_LATER_BYTES: Final = 200
_ROW_BYTES: Final = 110
"""Most values are constants or belong to a descriptor. This stands for a tuple's header and a row's own numbers."""
_CONTAINERS: Final = frozenset((list, Later))
_ROWS_PER_YIELD: Final = 16
_SHARED_TEXT_LENGTH_MAX: Final = 24
_ROW_STEPS: Final = 4
_TEXT_STEPS: Final = 30


@contextmanager
def recording(catalog: Catalog, keys: set[LookupKey]) -> Iterator[Catalog]:
    """Provide a view of the catalog that adds every look-up to `keys`, including those for the names of types."""
    recorder = catalog.recording_everything(keys)
    token = USER_TYPE_OWNERS.set((recorder.descriptors, *USER_TYPE_OWNERS.get()))
    try:
        yield recorder
        keys.update(*recorder.reused or ())
    finally:
        USER_TYPE_OWNERS.reset(token)


class Printed(NamedTuple):
    """The rows of a piece with their SQL text, as sessions with the same `settings` see them."""

    settings: object
    inputs: CacheInputs
    rows: Sequence[PackedRow]
    size_bytes: int


class Piece(msgspec.Struct, eq=False, gc=False):
    """Consecutive rows of a system relation, which all sessions of a database share."""

    rows: tuple[PackedRow, ...]
    """The columns of `texts` are NULL here."""
    texts: tuple[tuple[int, int, Later], ...]
    """The row and the column of each value that is printed for the reader."""
    conditions: tuple[tuple[Later, ...], ...]
    """The conditions under which each row is shown, or nothing if all rows are public."""
    size_bytes: int
    owner: Descriptor | None = None
    inputs: CacheInputs | None = None
    """What else the rows of `owner` were built from."""
    printed: Printed | None = None
    """The rows as they were last printed."""
    is_kept: bool = False
    """Whether the cache counts the piece's memory."""

    def is_valid_for(self, owner: Descriptor, catalog: Catalog) -> bool:
        return self.owner is owner and (self.inputs is None or self.inputs.unchanged_in(catalog))


def piece_of(rows: Iterable[Row], pack: Pack) -> Piece:
    """Build a piece from the mappings that a section yields."""
    packed: list[PackedRow] = []
    texts: list[tuple[int, int, Later]] = []
    conditions = []
    size = _PIECE_BYTES
    for row in rows:
        conditions.append(row.get(CONDITIONS, ()))
        values = pack(row)
        own = _own_values(row.values())
        if own and Later in map(type, own):
            texts += [(len(packed), at, value) for at, value in enumerate(values) if type(value) is Later]
            values = tuple([None if type(value) is Later else value for value in values])
        packed.append(values)
        size += _row_bytes(values, own)
        if not len(packed) % _ROWS_PER_YIELD:
            yield_point(_ROW_STEPS * _ROWS_PER_YIELD)
    yield_point(_ROW_STEPS * (1 + len(packed) % _ROWS_PER_YIELD))
    size += _LATER_BYTES * sum(map(len, conditions))
    return Piece(tuple(packed), tuple(texts), tuple(conditions) if any(conditions) else (), size)


def _own_values(values: Iterable[Datum]) -> list[Datum]:
    """Return the values that are likely to take memory of their own."""
    return [
        value
        for value in filter(None, values)
        if (len(value) > _SHARED_TEXT_LENGTH_MAX if type(value) is str else type(value) in _CONTAINERS)
    ]


def _row_bytes(row: PackedRow, own: list[Datum]) -> int:
    size = _ROW_BYTES + 8 * len(row)
    for value in own:
        size += _LATER_BYTES if type(value) is Later else value_bytes(value)
    return size


class Listing:
    """All pieces of a section that have rows, with hash indexes that are built when they are first needed."""

    def __init__(self, pieces: list[Piece], inputs: CacheInputs | None = None, stamp: object = None) -> None:
        self.pieces = pieces
        self.inputs = inputs
        """What a whole section was built from."""
        self.stamp = stamp
        """For a section of objects: the stamp of the only catalog in which the listing is valid."""
        self.indexes: dict[int, dict[Datum, tuple[int, ...]]] = {}
        """For the position of a column: the numbers of the pieces that have each value."""
        self.size_bytes = 0

    def is_valid_in(self, catalog: Catalog) -> bool:
        return self.stamp is catalog.stamp if self.inputs is None else self.inputs.unchanged_in(catalog)

    def add_index(self, column: int) -> int:
        """Index a column, and return the memory that this takes."""
        numbers = defaultdict[Datum, list[int]](list)
        for number, piece in enumerate(self.pieces):
            yield_point()
            for value in {row[column] for row in piece.rows}:
                numbers[value].append(number)
        self.indexes[column] = {value: tuple(found) for value, found in numbers.items()}
        return 2 * HASH_ENTRY_BYTES * len(numbers) + 8 * sum(map(len, numbers.values()))

    def having(self, keys: Mapping[int, Collection[Datum]]) -> list[Piece]:
        """Return the pieces that the most selective of these indexed columns finds, in their order."""
        choices = []
        for column, values in keys.items():
            choices.append(list(filter(None, map(self.indexes[column].get, values))))
            if not choices[-1]:
                return []
        fewest = min(choices, key=lambda choice: sum(map(len, choice)))
        numbers = fewest[0] if len(fewest) == 1 else sorted({number for some in fewest for number in some})
        return [self.pieces[number] for number in numbers]


class Reader:
    """A session that reads pieces: its privileges hide rows, and its settings decide how SQL is printed.

    A cursor's scan may outlast the session's role and search path, and keeps those with which it began.
    """

    def __init__(self, catalog: Catalog, info: SessionInfo) -> None:
        self._catalog = catalog
        self._info = copy(info)

    @cached_property
    def _may(self) -> AclChecker:
        return self._info.acl_checker(self._catalog)

    @property
    def _settings(self) -> object:
        info = self._info
        zone = info.parameters and info.parameters.show("timezone")
        return info.search_path, info.temporary, info.role_id, zone  # The role may lack USAGE on a schema.

    def printed(self, piece: Piece) -> Printed:
        """Return the rows with their SQL text. The piece's own are used if they were printed in the same way."""
        known = piece.printed
        if (
            known is not None
            and known.settings == self._settings
            and known.inputs.unchanged_in(self._catalog)
        ):
            return known
        rows: list[Any] = list(piece.rows)
        keys: set[LookupKey] = set()
        with recording(self._catalog, keys) as catalog:
            context = CatalogContext(catalog, self._info)
            for at, column, text in piece.texts:
                yield_point(_TEXT_STEPS)
                rows[at] = (*rows[at][:column], text(context), *rows[at][column + 1 :])
        size = _PIECE_BYTES + INPUT_BYTES * len(keys)
        size += sum(_row_bytes(rows[at], _own_values(rows[at])) for at, _, _ in piece.texts)
        return Printed(self._settings, CacheInputs(self._catalog, keys), rows, size)

    def visible(self, piece: Piece) -> list[int] | None:
        """Return the numbers of the rows that the current user may see, or None if that is a superuser."""
        may = self._may
        if may.superuser:
            return None
        yield_point(_ROW_STEPS * len(piece.rows))
        return [at for at, conditions in enumerate(piece.conditions) if all(one(may) for one in conditions)]
