"""Row values, as made by `ROW(…)` or a whole-row reference: tuples that carry their fields' types and names.

The type `record` does not describe the fields, so the value must. Each combination of field types has its own cached
class. A plain tuple may also serve as a record if it holds only texts and booleans.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, ClassVar

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.types.core import TEXT, SqlType, format_type, row_type
from txndb.sql.types.nested.fields import read_field


class Record(tuple[Datum, ...]):
    """A row value."""

    __slots__ = ()
    types: ClassVar[tuple[SqlType, ...]] = ()
    names: ClassVar[tuple[str, ...]] = ()
    domain_ids: ClassVar[tuple[int, ...]] = ()
    """For a row of a routine's query, the domain that each column has, or 0. It is empty if none has one."""

    @classmethod
    def domain_at(cls, position: int) -> int:
        return cls.domain_ids[position] if position < len(cls.domain_ids) else 0

    def __reduce__(self) -> tuple[Any, ...]:
        return _record, (type(self).types, tuple(self), type(self).names)


def _record(types: tuple[SqlType, ...], values: tuple[Datum, ...], names: tuple[str, ...] = ()) -> Record:
    """Rebuild a pickled record."""
    return record_class(types, names)(values)


@lru_cache(maxsize=1024)
def record_class(
    types: tuple[SqlType, ...], names: tuple[str, ...] = (), domain_ids: tuple[int, ...] = ()
) -> type[Record]:
    """Return the (cached) `Record` subclass for rows with these field types and, optionally, field names."""
    return type(
        "Record", (Record,), {"__slots__": (), "types": types, "names": names, "domain_ids": domain_ids}
    )


def field_names(value: tuple[Datum, ...]) -> tuple[str, ...]:
    """Return the names of a row value's fields. Unnamed fields are called f1, f2 and so on."""
    names = value.names if isinstance(value, Record) else ()
    return names or tuple(f"f{at}" for at in range(1, len(value) + 1))


def field_types(value: tuple[Datum, ...]) -> tuple[SqlType, ...]:
    """The types of a row value's fields."""
    if isinstance(value, Record):
        return value.types
    return tuple(TEXT for _ in value)


def check_similar(a: tuple[Datum, ...], b: tuple[Datum, ...]) -> None:
    """Raise 42804 unless two row values have fields of the same types."""
    for at, (one, other) in enumerate(zip(field_types(a), field_types(b), strict=False), 1):
        if one.oid != other.oid:
            names = f"{format_type(one.oid)} and {format_type(other.oid)}"
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f"cannot compare dissimilar column types {names} at record column {at}",
            )
    if len(a) != len(b):
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, "cannot compare record types with different numbers of columns"
        )


def class_of(fields: Sequence[tuple[str, SqlType]], domain_ids: Sequence[int] = ()) -> type[Record]:
    """Return the `Record` subclass for rows whose fields are these (name, type) pairs."""
    types, names = tuple(type_ for _, type_ in fields), tuple(name for name, _ in fields)
    return record_class(types, names, tuple(domain_ids)) if any(domain_ids) else record_class(types, names)


def type_of_record(value: tuple[Datum, ...]) -> SqlType:
    """Return the row type that describes the fields of this value."""
    return row_type(zip(field_types(value), field_names(value), strict=True))


def split_record(text: str, count: int) -> list[str | None]:
    """Split a row literal into the texts of its `count` fields. Raise 22P02 if it is malformed."""

    def malformed(detail: str) -> SqlError:
        return sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION, f'malformed record literal: "{text}"', detail=detail
        )

    rest = text.strip()
    if not rest.startswith("("):
        raise malformed("Missing left parenthesis.")
    fields: list[str | None] = []
    at = 1
    for number in range(count):
        if number and rest[at] != ",":
            raise malformed("Too few columns.")
        field, at = read_field(rest, at + bool(number), ",)")
        if rest[at : at + 1] not in (",", ")"):
            raise malformed("Unexpected end of input.")
        fields.append(field)
    if rest[at:] != ")":
        raise malformed("Junk after right parenthesis." if rest.startswith(")", at) else "Too many columns.")
    return fields
