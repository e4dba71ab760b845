r"""Incremental splitting of COPY data into records, which are its lines without their line ends.

A file's first line end decides how all its lines end: LF, CR or CRLF. A different one outside of escapes and quotes is
an error. Each chunk of input is split in one call, and is examined line by line only if it has special characters.
Nothing is scanned again when more of a long record arrives.

A splitter's `feed` returns the records that a chunk completes. If the end marker `\.` follows those records it sets
`ended`. If an error follows them it sets `error`, and no more input may be fed.

Invariant: the end marker never hides data. What follows it is an error in the text format, and makes it a value in CSV.
"""

from __future__ import annotations

import re
from typing import Final, Protocol

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.copy.layout import Layout

LINE_END: Final = re.compile(r"\r\n|\r|\n")
_EVENT: Final = re.compile(r"\\.|\r\n|\r|\n", re.DOTALL)
"""Matches a line end in the text format, or a backslash escape, so that an escaped line end is not taken for a real
one.
"""
_END_STYLE: Final = "end-of-copy marker does not match previous newline style"
_NOT_ALONE: Final = "end-of-copy marker is not alone on its line"


class RecordSplitter(Protocol):
    """The interface of the record splitters for the text and CSV formats."""

    line_end: str
    ended: bool
    error: SqlError | None

    def feed(self, text: str, *, last: bool = False, broken: bool = False) -> list[str]:
        """Take the next chunk of input, and return the records that it completes.

        `last` marks the end of the input, so a final record without a line end is returned too. `broken` means that the
        bytes after `text` cannot be decoded. The unfinished record is then checked, because an error in it comes first.
        """

    def unfinished(self) -> str:
        """Return the text read so far of the record that is incomplete or has the error."""


def _bare_line_end_error(char: str, csv: bool) -> SqlError:
    name, letter = ("carriage return", "r") if char == "\r" else ("newline", "n")
    if csv:
        hint = f"Use quoted CSV field to represent {name}."
        return sql_error(SqlState.BAD_COPY_FILE_FORMAT, f"unquoted {name} found in data", hint=hint)
    return sql_error(
        SqlState.BAD_COPY_FILE_FORMAT,
        f"literal {name} found in data",
        hint=f'Use "\\{letter}" to represent {name}.',
    )


def _has_other_line_end(text: str, end: str, ends: int) -> bool:
    """Whether a text with `ends` line ends of the style `end` contains any other CR or LF."""
    if end == "\r\n":
        return text.count("\r") != ends or text.count("\n") != ends
    return ("\n" if end == "\r" else "\r") in text


def _other_style(rest: str, end: str) -> bool:
    """Whether `rest`, the text after an end marker, starts with a line end in a different style than the
    file's, `end`.
    """
    return rest[:2] == "\r\r" if end == "\r\n" else rest[:1] in ("\r", "\n")


class TextSplitter:
    r"""Splits COPY's text format into records. A line end after a backslash is data, and `\.` ends the data."""

    def __init__(self) -> None:
        self.ended = False
        self.error: SqlError | None = None
        self.line_end = ""
        self._held = ""
        """The end of the last chunk, held back because it may be the start of an escape or of a CRLF."""
        self._open: list[str] = []
        """The pieces of the record that is not complete."""
        self._special = False
        """Whether the unfinished record may contain an end marker or a line end of another style."""

    def feed(self, text: str, *, last: bool = False, broken: bool = False) -> list[str]:
        if self.ended:
            self._check_trailer(text)
            return []
        text = self._held + text
        self._held = ""
        if not last and not broken:
            whole = _whole_escapes(text)
            text, self._held = text[:whole], text[whole:]
        if not self.line_end:
            self.line_end = next((m[0] for m in _EVENT.finditer(text) if m[0][0] != "\\"), "")
        lines = text.split(self.line_end) if self.line_end else [text]
        has_escapes = "\\" in text  # One character is found many times faster than two.
        escaped = has_escapes and "\\" + self.line_end[:1] in text
        special = (
            (has_escapes and "\\." in text)
            or (escaped and self.line_end == "\r\n")
            or (bool(self.line_end) and _has_other_line_end(text, self.line_end, len(lines) - 1))
        )
        self._special = special or self._special
        records = self._join_lines(lines, escaped)
        if self._special and records:
            records = self._valid_prefix(records)
            self._special = special
        if (last or broken) and self.error is None and not self.ended:
            rest = self._valid_prefix(["".join(self._open)], closed=False)
            records += rest if last else []
        return records

    def unfinished(self) -> str:
        return "".join(self._open)

    def _join_lines(self, lines: list[str], escaped: bool) -> list[str]:
        """Turn lines into complete records, joining those whose line end is escaped. The last, unterminated line is
        kept as the start of the next record.
        """
        rest = lines.pop()
        if escaped:
            records = []
            for line in lines:
                self._open.append(line)
                if (len(line) - len(line.rstrip("\\"))) % 2:
                    self._open.append(self.line_end)
                else:
                    records.append("".join(self._open))
                    self._open.clear()
        else:
            records = lines
            if records and self._open:
                records[0] = "".join(self._open) + records[0]
                self._open.clear()
        if rest:
            self._open.append(rest)
        return records

    def _valid_prefix(self, records: list[str], closed: bool = True) -> list[str]:
        """Return the records that precede the end marker or the first error, and set `ended` or `error` if there is
        one.
        """
        for at, record in enumerate(records):
            if "\\." not in record and "\r" not in record and "\n" not in record:
                continue
            for event in _EVENT.finditer(record):
                before = record[: event.start()]
                if event[0] == "\\.":
                    self.ended = True
                    self.error = self._marker_error(record[event.end() :], closed)
                    if before:
                        self.error = sql_error(SqlState.BAD_COPY_FILE_FORMAT, _NOT_ALONE)
                    elif closed and self.error is None:
                        self._check_trailer("".join((*records[at + 1 :], *self._open, self._held)))
                    self._open = [before]
                    return records[:at]
                if event[0][0] != "\\":
                    self.error = _bare_line_end_error(event[0][0], csv=False)
                    self._open = [before]
                    return records[:at]
        return records if closed or records[0] else []

    def _marker_error(self, rest: str, closed: bool) -> SqlError | None:
        """Return the error, if any, for an end marker that `rest` follows on its line."""
        if rest[:1] == "\n" or _other_style(rest, self.line_end):
            return sql_error(SqlState.BAD_COPY_FILE_FORMAT, _END_STYLE)
        return sql_error(SqlState.BAD_COPY_FILE_FORMAT, _NOT_ALONE) if rest or not closed else None

    def _check_trailer(self, text: str) -> None:
        """Allow only empty lines after the end marker, which pg_restore sends."""
        if text.strip("\r\n"):
            self.error = sql_error(
                SqlState.BAD_COPY_FILE_FORMAT,
                "data follows the end-of-copy marker",
                hint=r'Remove the line "\." or all that follows it. Write "\\." for such a value.',
            )


def _whole_escapes(text: str) -> int:
    """Return the length of the longest prefix that does not end inside an escape or a CRLF."""
    end = len(text) - text.endswith("\r")
    backslashes = end - len(text[:end].rstrip("\\"))
    return end - backslashes % 2


class CsvSplitter:
    r"""Splits CSV data into records. A line end within quotes is data.

    A line that is just `\.` is the end marker if nothing follows it, because psql before version 18 sends it after
    inline data. Otherwise it is a value.
    """

    def __init__(self, layout: Layout) -> None:
        self.ended = False
        self.error: SqlError | None = None
        self._holds_marker = False
        """Whether the input so far ends with a line that may be the end marker, which has not been returned."""
        self._quote = layout.quote
        self._escape = layout.escape
        self._breaks = re.compile(
            f"{quoted_part(layout)}|(?P<stray>[\\r\\n])|(?P<open>{re.escape(layout.quote)})"
        )
        self._within = within_quotes(layout)
        self.line_end = ""
        self._held = ""
        self._open: list[str] = []
        self._state = 0
        """The quoting state: 0 outside of quotes, 1 inside, 2 inside and after an escape character."""
        self._special = False

    def feed(self, text: str, *, last: bool = False, broken: bool = False) -> list[str]:
        text = self._held + text
        self._held = ""
        if not last and not broken and text.endswith("\r"):
            text = text[:-1]
            self._held = "\r"
        records = ["\\."] if self._holds_marker else []
        if not self.line_end:
            text = self._split_first(text, records)
        if self.line_end:
            self._split_rest(text, records)
        is_followed = broken or self._open or self.error is not None
        self._holds_marker = records[-1:] == ["\\."] and not is_followed
        if self._holds_marker:
            records.pop()
            self.ended = last
        if (last or broken) and self._open and self.error is None:
            rest = self._valid_prefix(["".join(self._open)])  # The field splitter reports an unclosed quote.
            records += rest if last else []
        return records

    def unfinished(self) -> str:
        return "".join(self._open)

    def _split_first(self, text: str, records: list[str]) -> str:
        """Find the end of the first record, which decides how lines end. Return the text after it."""
        at = 0
        for found in LINE_END.finditer(text):
            self._read(text[at : found.start()])
            at = found.end()
            if not self._state:
                self.line_end = found[0]
                records += self._valid_prefix(["".join(self._open)])
                self._open.clear()
                return text[at:]
            self._open.append(found[0])
            self._state = 1
        self._read(text[at:])
        return ""

    def _split_rest(self, text: str, records: list[str]) -> None:
        if self.error is not None:
            return
        lines = text.split(self.line_end)
        special = _has_other_line_end(text, self.line_end, len(lines) - 1)
        self._special = special or self._special
        rest = lines.pop()
        if self._state or self._quote in text:
            complete = []
            for line in lines:
                self._read(line)
                if self._state:
                    self._open.append(self.line_end)
                    self._state = 1
                else:
                    complete.append("".join(self._open))
                    self._open.clear()
        else:
            complete = lines
            if complete and self._open:
                complete[0] = "".join(self._open) + complete[0]
                self._open.clear()
        self._read(rest)
        if complete and self._special:
            complete = self._valid_prefix(complete)
            self._special = special
        records += complete

    def _read(self, text: str) -> None:
        """Append `text` to the unfinished record, and track whether it ends inside quotes."""
        if not text:
            return
        self._open.append(text)
        quote = self._quote
        if quote == self._escape:
            self._state ^= text.count(quote) & 1
            return
        state = self._state
        at = 0
        if state == 2:
            at = int(text[0] in (quote, self._escape))
            state = 1
        while True:
            if state == 0:
                at = text.find(quote, at) + 1
                if not at:
                    break
                state = 1
            found = self._within.search(text, at)
            if found is None:
                break
            at = found.end()
            if found[0] == quote:
                state = 0
            elif found[0] == self._escape and at == len(text):
                state = 2
                break
        self._state = state

    def _valid_prefix(self, records: list[str]) -> list[str]:
        """Return the records that precede the first error, and set `error` if there is one."""
        for at, record in enumerate(records):
            if "\r" in record or "\n" in record:
                for part in self._breaks.finditer(record):
                    if part["open"]:
                        break
                    if part["stray"]:
                        self.error = _bare_line_end_error(part[0], csv=True)
                        self._open = [record[: part.start()]]
                        return records[:at]
        return records


def within_quotes(layout: Layout) -> re.Pattern[str]:
    """Return a pattern for the special sequences inside quotes: an escape sequence, or the closing quote."""
    quote = re.escape(layout.quote)
    escape = re.escape(layout.escape)
    return re.compile(f"{escape}[{escape}{quote}]?|{quote}")


def quoted_part(layout: Layout) -> str:
    """Return a regular expression for a quoted part of a CSV field. Its group captures the text between the quotes."""
    quote = re.escape(layout.quote)
    escape = re.escape(layout.escape)
    if quote == escape:
        return f"{quote}((?>[^{quote}]++|{quote}{quote})*+){quote}"
    return f"{quote}((?>[^{quote}{escape}]++|{escape}[{escape}{quote}]?+)*+){quote}"
