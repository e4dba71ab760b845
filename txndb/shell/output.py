"""Formats results as an aligned table, CSV, JSON or vertical records, and errors with a caret under their position."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Sequence
from datetime import date, time
from decimal import Decimal
from itertools import zip_longest
from operator import itemgetter
from typing import Final, cast
from uuid import UUID

import msgspec

from txndb.client import NUMBER, Cursor, DataError, Error
from txndb.client.loading import load_array
from txndb.shell.widths import padded, width_of

NULL: Final = "NULL"
FORMATS: Final = ("table", "csv", "json", "vertical", "unaligned")
_BOOL_OID: Final = 16
_PANEL_WIDTH_MAX: Final = 60
_JSON_STRING_OR_SPACE: Final = re.compile(r'("(?:[^"\\]++|\\.)*+"?)|[ \t\r\n]++')
_CSV_SPECIAL: Final = re.compile(r'[,"\r\n]')
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")

_encode_json: Final = msgspec.json.Encoder(decimal_format="number").encode

TextRow = tuple[str | None, ...]

_FIELD_LABELS: Final = {
    **{"D": "DETAIL", "H": "HINT", "q": "QUERY", "W": "CONTEXT", "s": "SCHEMA NAME", "t": "TABLE NAME"},
    **{"c": "COLUMN NAME", "d": "DATATYPE NAME", "n": "CONSTRAINT NAME"},
}


class PrintOptions(msgspec.Struct):
    """The options of \\pset."""

    format: str = "table"
    expanded: str = "auto"
    null: str = NULL
    fieldsep: str = "|"
    tuples_only: bool = False
    footer: bool = True
    title: str = ""
    pager: str = "on"

    @property
    def style(self) -> str:
        """The output format in effect, one of `FORMATS`."""
        return "vertical" if self.expanded == "on" else self.format

    @property
    def is_human_readable(self) -> bool:
        """Whether the output is for reading, so that headings and messages may appear between results."""
        return self.style in ("table", "vertical") and not self.tuples_only


def format_result(cursor: Cursor, options: PrintOptions, screen_width: int = 0) -> str:
    """Format the rows of the cursor's current result, with a final newline.

    `screen_width` is given if the text goes to a terminal. Control characters in a table are then made visible, and
    with `expanded` set to auto, a table that is too wide is shown with one column per line.
    """
    style = options.style
    description = cursor.description
    assert description is not None
    names = [column[0] for column in description]
    if style == "json":
        return _json(cursor, names)
    rows = cursor.fetch_text()
    head: list[TextRow] = [] if options.tuples_only else [tuple(names)]
    if style == "csv":
        return _csv(head + rows)
    null = options.null
    texts = cast(
        list[Sequence[str]],
        [[null if value is None else value for value in row] if None in row else row for row in rows],
    )
    if screen_width and style != "unaligned":
        names = list(map(_visible, names))
        texts = [row if "".join(row).isprintable() else list(map(_visible, row)) for row in texts]
    if style == "vertical":
        body = _vertical(names, texts)
    elif style == "unaligned":
        body = "".join(options.fieldsep.join(row) + "\n" for row in ([names, *texts] if head else texts))
    else:
        right = [column[1] == NUMBER and column[1] != _BOOL_OID for column in description]
        lines = _table(names, right, texts)
        may_expand = options.expanded == "auto" and len(names) > 1 and texts
        if may_expand and 0 < screen_width < len(lines[1]):  # The rule under the headings has the full width.
            body = _vertical(names, texts)
        else:
            body = "\n".join([*lines[0 if head else 2 :], ""])
    if options.tuples_only:
        return body
    return (options.title and f"{options.title}\n") + body + (_row_count(len(rows)) if options.footer else "")


def _visible(text: str) -> str:
    """Expand tabs and escape other control characters, as psql does, so that a value cannot steer the terminal."""
    if text.isprintable():
        return text
    return _CONTROL.sub(lambda found: f"\\x{ord(found[0]):02X}", text.replace("\r", "\\r")).expandtabs()


def _csv(rows: list[TextRow]) -> str:
    """Format rows as CSV. A row of one empty value is written as "", because readers skip an empty line."""
    lines = [",".join([_csv_field(value or "") for value in row]) or '""' * len(row) for row in rows]
    return "".join([f"{line}\n" for line in lines])


def _csv_field(value: str) -> str:
    """Quote a value where psql does. A lone \\. would end the data of a COPY."""
    if value == "\\." or _CSV_SPECIAL.search(value):
        return '"' + value.replace('"', '""') + '"'
    return value


def _json(cursor: Cursor, names: list[str]) -> str:
    """Format rows as an array of objects, one per line, keeping columns with duplicate names.

    A value that JSON or Python cannot hold (NaN, infinity, bytes, intervals) is the server's text, as in row_to_json.
    """
    keys = [_encode_json(name).decode() for name in names]
    json_columns = [
        (index, _JSON_LOADERS[column[1]])
        for index, column in enumerate(cursor.description or ())
        if column[1] in _JSON_LOADERS
    ]
    lines = []
    raw = list(cursor._rows[cursor._at :])
    for values in raw:
        texts = [None if value is None else value.decode() for value in values]
        try:
            row: Sequence[object] | None = cursor.fetchone()
        except DataError:
            row = texts
        assert row is not None
        shown = [text if _is_text_only(value) else value for value, text in zip(row, texts, strict=True)]
        for index, load in json_columns:  # The driver would round a document's numbers to floats.
            if (document := values[index]) is not None:
                shown[index] = load(document)
        members = zip(keys, shown, strict=True)
        pairs = ",".join([f"{key}:{_encode_json(value).decode()}" for key, value in members])
        lines.append(f"  {{{pairs}}}")
    return "[\n" + ",\n".join(lines) + ("\n]\n" if lines else "]\n")


def _on_one_line(document: bytes) -> msgspec.Raw:
    """Remove the white space between the tokens of a JSON document."""
    return msgspec.Raw(_JSON_STRING_OR_SPACE.sub(lambda match: match[1] or "", document.decode()))


_JSON_LOADERS: Final[dict[int, Callable[[bytes], object]]] = {
    **dict.fromkeys((114, 3802), _on_one_line),
    **dict.fromkeys((199, 3807), load_array(_on_one_line)),
}
"""The loaders of json and jsonb, and of their arrays, by their oids."""


def _is_text_only(value: object) -> bool:
    """Return whether JSON has no representation of this value."""
    if isinstance(value, list):
        return any(map(_is_text_only, value))
    if isinstance(value, float | Decimal):
        return not math.isfinite(value)
    return not isinstance(value, str | int | dict | date | time | UUID | None)


def _vertical(names: list[str], rows: list[Sequence[str]]) -> str:
    labels, width = padded(names, 0, to_right=False)
    out = []
    for number, row in enumerate(rows, 1):
        head = f"-[ RECORD {number} ]"
        out.append(head + "-" * max(0, min(_PANEL_WIDTH_MAX, width + 20) - len(head)) + "\n")
        for label, value in zip(labels, row, strict=True):
            lines = value.split("\n")
            out.append(f"{label} | {lines[0]}\n")
            out += [f"{' ' * width} | {line}\n" for line in lines[1:]]
    return "".join(out)


def _table(names: list[str], right: list[bool], rows: list[Sequence[str]]) -> list[str]:
    """Return the lines of a table. It is laid out by columns, so that the loops over cells run in C."""
    if not names:
        return ["", "--", *[""] * len(rows)]
    if "\n" in "".join(map("".join, rows)):
        rows = [line for row in rows for line in _lines_of(row)]
    columns = []
    widths = []
    for at, name in enumerate(names):
        cells = list(map(itemgetter(at), rows))
        column, width = padded(cells, width_of(name), to_right=right[at])
        columns.append(column)
        widths.append(width)
    if not right[-1]:
        columns[-1] = cells  # A line ends with its value, including the value's own trailing spaces.
    heading = " " + " | ".join(map(_center, names, widths))
    lines = map(" | ".join, zip(*columns, strict=True))
    return [
        heading.rstrip(),
        "-" + "-+-".join("-" * width for width in widths) + "-",
        *[f" {line}" if last else f" {line}".rstrip(" ") for line, last in zip(lines, cells, strict=True)],
    ]


def _lines_of(row: Sequence[str]) -> Iterable[Sequence[str]]:
    """Divide a row whose values have line breaks into a row for each line."""
    if "\n" not in "".join(row):
        return (row,)
    return zip_longest(*[value.split("\n") for value in row], fillvalue="")


def _row_count(count: int) -> str:
    return f"({count} row{'' if count == 1 else 's'})\n"


def _center(text: str, width: int) -> str:
    missing = width - width_of(text)
    return " " * (missing // 2) + text + " " * (missing - missing // 2)


def format_error(error: Error, sql: str, *, verbose: bool = False) -> str:
    """Format an error as psql does: the message, the line of `sql` with a caret, detail, hint, context and SQLSTATE.

    With `verbose`, the SQLSTATE comes first, and the names of the objects and the server's source line follow.
    """
    fields = error.fields | {"D": error.detail, "H": error.hint}
    code = f"{error.sqlstate}: " if verbose and error.sqlstate else ""
    out = [f"{fields.get('S', 'ERROR')}:  {code}{error.message}"]
    if 0 < error.position <= len(sql) + 1:
        out += _caret(sql, error.position)
    out += [
        f"{_FIELD_LABELS[key]}:  {fields[key]}"
        for key in ("DHqWstcdn" if verbose else "DHW")
        if fields.get(key)
    ]
    if verbose and "F" in fields:
        out.append(f"LOCATION:  {fields.get('R', '')}, {fields['F']}:{fields.get('L', '')}")
    if error.sqlstate and not verbose:
        out.append(f"SQLSTATE: {error.sqlstate}")
    return "\n".join(out) + "\n"


def _caret(sql: str, position: int) -> list[str]:
    before = sql[: position - 1]
    line_number = before.count("\n") + 1
    start = before.rfind("\n") + 1
    end = sql.find("\n", start)
    line = sql[start : end if end >= 0 else len(sql)].replace("\t", " ").rstrip("\r")
    head = f"LINE {line_number}: "
    return [head + line, " " * (len(head) + width_of(line[: position - 1 - start])) + "^"]
