"""The format of the data of one COPY: its options with their defaults, checked against the columns."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.parse import ast
from txndb.sql.types.encodings import UTF8, Encoding, find_encoding


class Layout(msgspec.Struct, frozen=True):
    """The data format of one COPY.

    `delimiter`, `quote` and `escape` are single ASCII characters. Each `force_*` tuple has one flag per copied column.
    """

    csv: bool
    delimiter: str
    null: str
    quote: str
    escape: str
    header: bool | Literal["match"]
    encoding: Encoding
    binary: bool = False
    force_quote: tuple[bool, ...] = ()
    force_not_null: tuple[bool, ...] = ()
    force_null: tuple[bool, ...] = ()
    default: str | None = None
    skips_bad_rows: bool = False


def layout_of(node: ast.Copy, client_encoding: str, columns: Sequence[str], table: Sequence[str]) -> Layout:
    """Return the data format of a COPY statement, with defaults for the options that it omits.

    `columns` names the copied columns, and `table` names all columns of the table.
    """
    options = node.options
    csv = options.format == "csv"
    encoding = find_encoding(options.encoding if options.encoding is not None else client_encoding)
    if encoding is None:
        message = 'argument to option "encoding" must be a valid encoding name'
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message, position=options.encoding_pos)
    if not encoding.codec:
        raise FeatureNotSupportedError(
            f"COPY in encoding {encoding.name} is not supported",
            hint="Convert the data to UTF-8.",
            position=options.encoding_pos or node.pos,
        )
    if options.format == "binary" and encoding is not UTF8:
        raise FeatureNotSupportedError(
            f"COPY in binary format and encoding {encoding.name} is not supported",
            hint="Set client_encoding to UTF8.",
            position=node.pos,
        )
    quote = options.quote if options.quote is not None else '"'

    def forced(word: str, names: tuple[str, ...]) -> tuple[bool, ...]:
        if names == ("*",):
            return (True,) * len(columns)
        for at, name in enumerate(names):
            if name not in table:
                message = f'column "{name}" of relation "{node.table}" does not exist'
                raise sql_error(
                    SqlState.UNDEFINED_COLUMN,
                    message if node.table is not None else f'column "{name}" does not exist',
                )
            if name in names[:at]:
                raise sql_error(SqlState.DUPLICATE_COLUMN, f'column "{name}" specified more than once')
            if name not in columns:
                raise sql_error(
                    SqlState.INVALID_COLUMN_REFERENCE, f'{word} column "{name}" not referenced by COPY'
                )
        return tuple(column in names for column in columns)

    return Layout(
        csv=csv,
        delimiter=options.delimiter if options.delimiter is not None else "," if csv else "\t",
        null=options.null if options.null is not None else "" if csv else "\\N",
        quote=quote,
        escape=options.escape if options.escape is not None else quote,
        header=options.header,
        encoding=encoding,
        binary=options.format == "binary",
        force_quote=forced("FORCE_QUOTE", options.force_quote),
        force_not_null=forced("FORCE_NOT_NULL", options.force_not_null),
        force_null=forced("FORCE_NULL", options.force_null),
        default=options.default,
        skips_bad_rows=options.on_error == "ignore",
    )


def copied_columns(table: TableDesc, node: ast.Copy) -> tuple[str, ...]:
    """Return the names of the columns that a COPY transfers: those it lists, or else all visible columns that are not
    generated.
    """
    for name in node.columns:
        column = table.column(name)
        if column is not None and column.generated is not None:
            detail = "Generated columns cannot be used in COPY."
            raise sql_error(
                SqlState.INVALID_COLUMN_REFERENCE, f'column "{name}" is a generated column', detail=detail
            )
    return node.columns or tuple(c.name for c in table.columns if not c.hidden and c.generated is None)
