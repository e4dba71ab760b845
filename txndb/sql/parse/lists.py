"""Folds the IN and VALUES lists of a statement, so that lists of different lengths share a plan.

The input is a text with parameters, which the client wrote or which replaced literals (see `normalize`). The folded
text has parameters of its own, called *slots* here.

- An IN list is padded to the next power of two by repeating its last item. It remains an ordinary list, which can bound
  an index scan, prune partitions and be evaluated by leaseholders.
- A VALUES list keeps one row for each *pattern*. Rows have the same pattern if their texts and their parameters' types
  are the same. The values of all rows travel in one more slot, and the executor evaluates a pattern once for each row.

      VALUES ($1, now()), ($2, now()), (NULL, now()), ($3, DEFAULT)
      => VALUES ($1, now()), ($2, DEFAULT)

Invariants:
1. A statement is folded only if its parameters appear once each, in order. So no expression that is changed here has to
   match another one, as those of GROUP BY do.
2. Folding does not parse. If the folded text fails to parse or to bind, or a list turns out to be something else, the
   caller goes back to the unfolded text, which gives the right result or error.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from txndb.primitives.datum import Datum
from txndb.resources.limits import PARAMETERS_MAX
from txndb.sql.bridge import yield_point
from txndb.sql.types.core import BOOL, INT2, INT4, INT8, INTEGER_OIDS, TEXT
from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.lexical import IN_WORD, SPACE, STRING_PART, WORD, bracketed

TEXT_CHARS_MAX: Final = 1024 * 1024
"""The longest text that is folded. The regular expressions cannot be interrupted."""
UNPADDED_ITEMS_MAX: Final = 8
"""IN lists up to this length are not padded."""
PADDED_ITEMS_MAX: Final = 8192
PATTERNS_MAX: Final = 128

_MARK: Final = "\0"
"""This character stands for a parameter while the text is rewritten."""
_KEYWORD_VALUES: Final = (False, True, None)
_KEYWORD_INDEXES: Final = {"false": -3, "true": -2, "null": -1}
"""The indexes that the `_KEYWORD_VALUES` have when they are appended to the parameters' values."""
_NULL: Final = _KEYWORD_INDEXES["null"]

_QUOTED: Final = r"""'[^']*+'|"[^"]*+\""""
_COMMA: Final = rf"{SPACE}*+,{SPACE}*+"
_ROW: Final = DeferredPattern(rf"(?=\(){bracketed(4)}")
_CELL: Final = DeferredPattern(rf"""((?>[^,()\[\]'"]++|{_QUOTED}|{bracketed(3)})*+)[,)\]]""")
_LIST: Final = DeferredPattern(
    rf"{_QUOTED}|\.{SPACE}*+{WORD}"
    rf"|IN{SPACE}*+\({SPACE}*+(?P<items>(?P<item>\x00(?:::\w++)?)(?>{_COMMA}(?P=item))++){SPACE}*+\)"
    rf"|VALUES{SPACE}*+(?P<rows>{_ROW.pattern}(?>{_COMMA}{_ROW.pattern})++)(?!{_COMMA})",
    re.IGNORECASE,
)
_MANY_ITEMS: Final = DeferredPattern(rf"\(\s*+(?>\$[\w:]++{_COMMA}){{{UNPADDED_ITEMS_MAX}}}")
_IN_KEYWORD: Final = DeferredPattern(r"in\s*+\(")
_NEXT_ROW: Final = DeferredPattern(rf"\){_COMMA}\(")
_PARAMETER: Final = DeferredPattern(rf"\$(?<!{IN_WORD}\$)([0-9]++)")
_QUOTES: Final = DeferredPattern(_QUOTED)
_IN_WORD: Final = DeferredPattern(IN_WORD)
_NOT_SCALAR: Final = DeferredPattern(rf"\b(?:select|values|table)\b|\.{SPACE}*+\*|\]\Z", re.IGNORECASE)
_TOKEN: Final = DeferredPattern(rf"{STRING_PART}|\w+|(?s:.)")


class RowList(NamedTuple):
    """What a plan knows about a folded VALUES list."""

    position: int
    """The position of the keyword VALUES in the folded text."""
    slot: int
    """The index of the slot that holds the rows."""
    rows_max: int
    """The number of rows, rounded up to 2, 8, 32, 128 and so on."""


_Row = tuple[int, slice, Sequence[int]]
"""A row of VALUES: the number of its pattern, the pattern's slots, and the parameters that fill them."""


class Folded(msgspec.Struct, frozen=True):
    """A statement with folded lists. Its plan depends only on `text`, `oids` and `row_lists`."""

    text: str
    oids: tuple[int, ...]
    """The type of each slot, or 0 if planning infers it."""
    row_lists: tuple[RowList, ...]
    unfolded_text: str
    slots: list[int]
    """For each parameter, the slot that receives its value."""
    parameters: list[int]
    """For each slot in the text, the parameter that fills it. The slots of patterns start as NULL."""
    rows: list[list[_Row]]
    """The rows of each of `row_lists`."""

    def arrange(self, params: Sequence[Datum]) -> list[Datum]:
        """Return the values of the slots, given those of the parameters."""
        value_of = [*params[: len(self.slots)], *_KEYWORD_VALUES].__getitem__
        values = list(map(value_of, self.parameters))
        for rows in self.rows:
            values.append(
                [(pattern, slots, tuple(map(value_of, indexes))) for pattern, slots, indexes in rows]
            )
        return values

    def unfolded_position(self, position: int) -> int:
        """Return the position in the unfolded text of the token at `position`, for an error during execution.

        The unfolded text counts as following the folded one, so that an error can point at a row that was folded away.
        """
        if position > len(self.text):
            return position - len(self.text)
        token = _TOKEN.match(self.text, position - 1)
        assert token is not None
        at = -1
        for _ in range(self.text.count(token[0], 0, position - 1) + 1):
            at = self.unfolded_text.find(token[0], at + 1)
        return at + 1


def may_have_lists(text: str) -> bool:
    """Quickly rule out most statements that have nothing to fold."""
    if len(text) > TEXT_CHARS_MAX:
        return False
    if _NEXT_ROW.search(text):
        return True
    if text.count("$") <= UNPADDED_ITEMS_MAX:
        return False
    return _MANY_ITEMS.search(text) is not None and _IN_KEYWORD.search(text.lower()) is not None


def fold_lists(text: str, oids: Sequence[int]) -> Folded | None:
    """Fold the lists of a statement, or return None if it has none that can be folded.

    `oids` has the types of the leading parameters, with 0 for those that have none.
    """
    pieces = _PARAMETER.split(text)
    count = len(pieces) // 2
    if not len(oids) <= count <= PARAMETERS_MAX or pieces[1::2] != list(map(str, range(1, count + 1))):
        return None
    marked = _MARK.join(pieces[::2])
    hides_quotes = any(sign in marked for sign in ("$", "\\", "--", "/*"))
    if hides_quotes or _MARK in text or _MARK in "".join(_QUOTES.findall(marked)):
        return None
    folder = _Folder([*oids, *[0] * (count - len(oids))])
    at = 0
    for match in _LIST.finditer(marked):
        yield_point()
        start = match.start()
        if match.lastgroup is None or (start and _IN_WORD.match(marked, start - 1)):
            continue
        list_start, list_end = match.span(match.lastgroup)
        folder.copy(marked[at:list_start])
        if match["items"]:
            is_folded = folder.pad_items(match["item"], match["items"].count(_MARK))
        else:
            is_folded = folder.fold_rows(_ROW.findall(match["rows"]), keyword_distance=list_start - start)
        at = list_end if is_folded else list_start
    folder.copy(marked[at:])
    return folder.finish(text)


class _Folder:
    """Writes the folded text from left to right, and assigns its slots."""

    def __init__(self, param_oids: list[int]) -> None:
        self._param_oids = param_oids
        self._pieces: list[str] = []
        self._length = 0
        self._oids: list[int] = []
        self._slots: list[int] = []
        self._parameters: list[int] = []
        self._row_lists: dict[int, list[_Row]] = {}
        """The rows of each VALUES list, by its position."""
        self._has_folded = False

    def _write(self, marked: str, oids: Sequence[int], parameters: Sequence[int]) -> None:
        """Append text, with a new slot for each of its marks."""
        first, *rest = marked.split(_MARK)
        text = first + "".join(
            [f"${number}{piece}" for number, piece in enumerate(rest, len(self._oids) + 1)]
        )
        self._pieces.append(text)
        self._length += len(text)
        self._oids += oids
        self._parameters += parameters

    def _take(self, count: int) -> range:
        """Assign the next `count` parameters to the next slots, and return the parameters' indexes."""
        first = len(self._slots)
        self._slots += range(len(self._oids), len(self._oids) + count)
        return range(first, first + count)

    def copy(self, marked: str) -> None:
        """Append text that is not folded."""
        taken = self._take(marked.count(_MARK))
        self._write(marked, self._param_oids[taken.start : taken.stop], taken)

    def pad_items(self, item: str, count: int) -> bool:
        """Append an IN list of `count` items with the text `item`, and return True, if it can be padded."""
        first = len(self._slots)
        oids = set(self._param_oids[first : first + count])
        # Drivers choose an integer's type by its value. The list has the widest of these types anyway.
        if len(oids) > 1 and oids <= INTEGER_OIDS and item[1:].lower() in ("", "::integer", "::bigint"):
            oids = {INT8.oid if INT8.oid in oids else INT4.oid}
        if len(oids) > 1 or not UNPADDED_ITEMS_MAX < count <= PADDED_ITEMS_MAX:
            return False
        length = 1 << (count - 1).bit_length()
        taken = self._take(count)
        self._write(", ".join([item] * length), [*oids] * length, [*taken, *[taken[-1]] * (length - count)])
        self._has_folded = True
        return True

    def fold_rows(self, texts: list[str], *, keyword_distance: int) -> bool:
        """Append the patterns of a VALUES list, and return True, if it can be folded.

        `texts` has the text of each row. The keyword VALUES begins `keyword_distance` characters before the first.
        """
        forms: list[_Form] = []
        first = at = len(self._slots)
        for text in texts:
            count = text.count(_MARK)
            yield_point(1 + count)
            forms.append((text, tuple(self._param_oids[at : at + count])))
            at += count
        patterns = _patterns_of(list(dict.fromkeys(forms))) if at > first else None
        if patterns is None:
            return False
        distinct = list(dict.fromkeys(pattern for pattern, _ in patterns.values()))
        if len(distinct) > PATTERNS_MAX:
            return False
        rows = self._row_lists[self._length - keyword_distance + 1] = []
        places = {}
        # A lone pattern is written twice, so that the list is bound, explained and counted as one of several rows.
        for number, (text, oids) in enumerate(distinct if len(distinct) > 1 else distinct * 2):
            yield_point()
            places[text, oids] = number, slice(len(self._oids), len(self._oids) + len(oids))
            self._write(f", {text}" if number else text, oids, [_NULL] * len(oids))
        for form in forms:
            pattern, sources = patterns[form]
            yield_point(1 + len(sources))
            number, slots = places[pattern]
            first = len(self._slots)
            rows.append((number, slots, [source if source < 0 else first + source for source in sources]))
            self._slots += [slot for slot, source in enumerate(sources, slots.start) if source >= 0]
        self._has_folded = True
        return True

    def finish(self, unfolded_text: str) -> Folded | None:
        """Return the folded statement, or None if nothing was folded or it has too many slots."""
        oids = (*self._oids, *[TEXT.oid] * len(self._row_lists))
        if not self._has_folded or len(oids) > PARAMETERS_MAX:
            return None
        return Folded(
            text="".join(self._pieces),
            oids=oids,
            row_lists=tuple(
                RowList(position, slot, rows_max=1 << ((len(rows) - 1).bit_length() | 1))
                for slot, (position, rows) in enumerate(self._row_lists.items(), len(self._oids))
            ),
            unfolded_text=unfolded_text,
            slots=self._slots,
            parameters=self._parameters,
            rows=list(self._row_lists.values()),
        )


_Form = tuple[str, tuple[int, ...]]
"""The text of a row or of one of its cells, and the types of the parameters in it."""


def _cells_of(row: _Form) -> list[_Form]:
    text, oids = row
    cells = []
    at = 0
    position = 1
    while match := _CELL.match(text, position):
        yield_point()
        cell = match[1]
        position = match.end()
        count = cell.count(_MARK)
        cells.append((cell.strip(" \t\n\r"), oids[at : at + count]))
        at += count
    return cells


def _plain_type(column: Sequence[_Form]) -> int | None:
    """Return the type of a column whose cells are all parameters of one type, TRUE, FALSE or NULL, and otherwise None.

    A single slot can then stand for all of its cells.
    """
    types: set[int] = set()
    for text, oids in column:
        if text == _MARK:
            types.update(oids)
        elif text.lower() not in _KEYWORD_INDEXES:
            return None
        elif text.lower() != "null":
            types.add(BOOL.oid)
    if types == {INT2.oid, INT4.oid}:
        return INT4.oid
    return types.pop() if len(types) == 1 else None


def _patterns_of(rows: list[_Form]) -> dict[_Form, tuple[_Form, list[int]]] | None:
    """Return the pattern of each row, and the source of each of its slots, or None if the rows cannot be folded.

    A source is the index of a parameter within the row, or one of `_KEYWORD_INDEXES`.
    """
    table = list(map(_cells_of, rows))
    if len(set(map(len, table))) > 1 or any(_NOT_SCALAR.search(text) for text, _ in rows):
        return None
    plain_types = list(map(_plain_type, zip(*table, strict=True)))
    patterns = {}
    for row, cells in zip(rows, table, strict=True):
        yield_point(len(cells))
        texts = []
        slot_oids: list[int] = []
        sources: list[int] = []
        at = 0
        for (text, oids), plain_type in zip(cells, plain_types, strict=True):
            if plain_type is None:
                texts.append(text)
                slot_oids += oids
                sources += range(at, at + len(oids))
            else:
                texts.append(_MARK)
                slot_oids.append(plain_type)
                sources.append(at if oids else _KEYWORD_INDEXES[text.lower()])
            at += len(oids)
        patterns[row] = (f"({', '.join(texts)})", tuple(slot_oids)), sources
    return patterns
