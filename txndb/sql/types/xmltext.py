"""The text of xml values, which are stored as they were written. Expat checks that they are well formed.

Invariants:
1. Nothing outside the value is read. An external entity stands for no text.
2. The expansion of entities is computed when they are declared, and refused before it happens if it is too large.
3. The parser gets its input in pieces, between which other tasks run, and its memory counts against the node's budget.

lxml would not do: it never frees the names that it has parsed, and its XPath cannot be interrupted.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import Final, TypeVar
from xml.parsers import expat

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import PART_BYTES, Progress, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.corrections import UNCORRECTED
from txndb.sql.types.encodings import convert_from
from txndb.sql.types.representations import Representation, ValueKind
from txndb.sql.types.xmlnames import NameEscapes, escapes_for
from txndb.text.deferred_pattern import DeferredPattern

R = TypeVar("R", bound="Reader")

DEPTH_MAX: Final = 256
MARKUP_BYTES_MAX: Final = 1024 * 1024
"""A tag or a comment is parsed in one step, so its length is limited."""
EXPANSION_MAX: Final = 1024 * 1024
"""The characters that all references to declared entities may stand for."""
ENTITY_DEPTH_MAX: Final = 40
DECLARATIONS_MAX: Final = 1000
_PIECE_LENGTH: Final = 16 * 1024
_DECLARATION: Final = DeferredPattern(
    r"""<\?xml\s++version\s*+=\s*+(["'])(?P<version>[\w.-]*+)\1"""
    r"""(?:\s++encoding\s*+=\s*+(["'])(?P<encoding>[\w.-]*+)\3)?"""
    r"""(?:\s++standalone\s*+=\s*+(["'])(?P<standalone>yes|no)\5)?\s*+\?>""",
    re.ASCII,
)
_DOCTYPE: Final = DeferredPattern(r"(?>\s++|<!--.*?-->|<\?.*?\?>)*+<!DOCTYPE", re.ASCII | re.DOTALL)
_REFERENCE: Final = DeferredPattern(r"[&%][^&%;\s]*+")


class MalformedError(Exception):
    """The text is not well formed."""


def _too_large(what: str) -> SqlError:
    return sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, f"the XML value has {what}")


class _Declarations:
    """Bounds the work that a document's DTD causes."""

    def __init__(self, text: str, *, with_parameters: bool) -> None:
        self._text = text
        self._with_parameters = with_parameters
        self.external_names: set[str] = set()
        self._count = 0
        self._entities: dict[str, tuple[int, Counter[str]]] = {}
        """The length of each entity's own text, and the references in it. Names begin with & or %."""
        self._uses: dict[str, int] = {}

    def count(self, *_declaration: object) -> None:
        self._count += 1
        if self._count > DECLARATIONS_MAX:
            raise _too_large(f"more than {DECLARATIONS_MAX} declarations of entities and attributes")

    def add_entity(self, name: str, is_parameter: bool, value: str | None, *_location: object) -> None:
        self.count()
        if value is None and not is_parameter:
            self.external_names.add(name)
        if value is None or (is_parameter and not self._with_parameters):
            return
        name = ("%" if is_parameter else "&") + name
        self._entities[name] = len(value) + 1, Counter(_REFERENCE.findall(value))
        self._uses[name] = self._text.count(f"{name};")
        pause(len(self._text) // 1024)
        lengths: dict[str, int] = {}
        total = sum(max(uses, 1) * self._length(one, lengths, 0) for one, uses in self._uses.items())
        if total > EXPANSION_MAX:
            raise MalformedError(f"Its entities expand to more than {EXPANSION_MAX} characters.")

    def _length(self, name: str, lengths: dict[str, int], depth: int) -> int:
        if name in self._entities and name not in lengths:
            if depth > ENTITY_DEPTH_MAX:
                raise MalformedError("Its entities refer to themselves, or are nested too deeply.")
            own, references = self._entities[name]
            pause(1 + len(references))
            lengths[name] = own + sum(
                count * self._length(inner, lengths, depth + 1) for inner, count in references.items()
            )
        return lengths.get(name, 0)


class Reader:
    """Checks one value. A subclass can also keep what it reads."""

    expands_parameter_entities = False

    def __init__(self) -> None:
        self.progress = Progress()
        self.external_names: set[str] = set()
        """The general entities that are declared as external."""
        self._depth = 0

    def set_handlers(self, parser: expat.XMLParserType) -> None:
        parser.StartElementHandler = self.start_element
        parser.EndElementHandler = self.end_element

    def start_element(self, name: str, attributes: dict[str, str]) -> None:
        pause()
        if self._depth > DEPTH_MAX:
            raise MalformedError(f"Its elements are nested more than {DEPTH_MAX} deep.")
        self._depth += 1

    def end_element(self, name: str) -> None:
        self._depth -= 1

    def read(self, text: str, *, is_document: bool) -> None:
        """Raise `MalformedError` unless the text is a document or, if that is allowed, the content of an element."""
        start = int(is_document and text.startswith("\ufeff"))  # A document may begin with a byte order mark.
        if declaration := _DECLARATION.match(text, start, _PIECE_LENGTH):
            start = declaration.end()
        is_document = is_document or bool(_DOCTYPE.match(text, start, MARKUP_BYTES_MAX))
        before, after = (" ", "") if is_document else ("<content>", "</content>")
        pieces = (text[at : at + _PIECE_LENGTH] for at in range(start, len(text), _PIECE_LENGTH))
        parser = self._new_parser(text)
        fed_bytes = 0
        parsed_bytes = 0
        try:
            for piece in chain((before,), pieces, (after,)):
                data = piece.encode()
                self.progress.add(len(data) + PART_BYTES * (data.count(b"<") + data.count(b"=")))
                parser.Parse(data, False)
                fed_bytes += len(data)
                # Expat has no position while it defers a piece, which an older Python cannot prevent.
                parsed_bytes = max(parsed_bytes, parser.CurrentByteIndex)
                if fed_bytes - parsed_bytes > MARKUP_BYTES_MAX:
                    raise _too_large(f"a tag or comment of more than {MARKUP_BYTES_MAX} bytes")
            parser.Parse(b"", True)
        except expat.ExpatError as error:
            raise MalformedError(f"line {error.lineno}: {expat.ErrorString(error.code)}") from None
        finally:
            parser.ExternalEntityRefHandler = None  # It may refer to the parser, which would be a cycle.

    def _new_parser(self, text: str) -> expat.XMLParserType:
        parser = expat.ParserCreate("utf-8")
        parser.specified_attributes = True
        if hasattr(parser, "SetReparseDeferralEnabled"):  # The position must be exact after each piece.
            parser.SetReparseDeferralEnabled(False)
        declarations = _Declarations(text, with_parameters=self.expands_parameter_entities)
        self.external_names = declarations.external_names
        parser.EntityDeclHandler = declarations.add_entity
        parser.AttlistDeclHandler = declarations.count
        self.set_handlers(parser)
        return parser


def read_with_all_names(
    new_reader: Callable[[], R], text: str, *, is_document: bool
) -> tuple[R, NameEscapes | None]:
    """Read a value, and again with escapes if Expat may have refused a name. Return the reader and those escapes."""
    reader = new_reader()
    try:
        reader.read(text, is_document=is_document)
    except MalformedError:
        escapes = escapes_for(text)
        if escapes is None:
            raise
    else:
        return reader, None
    reader = new_reader()
    reader.read(escapes.escape(text), is_document=is_document)
    return reader, escapes


def is_well_formed(text: str, is_document: bool) -> bool:
    with suppress(MalformedError):
        if UNCORRECTED.get():
            Reader().read(text, is_document=is_document)
        else:
            read_with_all_names(Reader, text, is_document=is_document)
        return True
    return False


def checked(text: str, is_document: bool) -> str:
    """Return the text if it is well formed."""
    try:
        read_with_all_names(Reader, text, is_document=is_document)
    except MalformedError as error:
        if is_document:
            raise sql_error(
                SqlState.INVALID_XML_DOCUMENT, "invalid XML document", detail=str(error)
            ) from None
        raise sql_error(SqlState.INVALID_XML_CONTENT, "invalid XML content", detail=str(error)) from None
    return text


def parse(text: str, ctx: EvalContext) -> str:
    return checked(text, ctx.wants_xml_documents)


def decode(data: bytes, ctx: EvalContext) -> str:
    """Read the binary form, which is in the encoding that it declares."""
    declaration = _DECLARATION.match(data[:_PIECE_LENGTH].decode("latin-1"))
    encoding = declaration["encoding"] if declaration else None
    return parse(convert_from(data, encoding or "UTF8"), ctx)


def show(text: str) -> str:
    """Return the output form. It declares no encoding, and has no declaration that would only repeat the defaults."""
    declaration = _DECLARATION.match(text, 0, _PIECE_LENGTH)
    if declaration is None:
        return text.removeprefix("\n")
    rest = text[declaration.end() :]
    standalone = f' standalone="{declaration["standalone"]}"' if declaration["standalone"] else ""
    if standalone or declaration["version"] != "1.0":
        return f'<?xml version="{declaration["version"]}"{standalone}?>{rest}'
    return rest.removeprefix("\n")


VALUES: Final = Representation(
    ValueKind.STR,
    -1,
    parse,
    show,
    lambda text: show(text).encode(),
    parse_needs_session=True,
    decode_in_session=decode,
)
