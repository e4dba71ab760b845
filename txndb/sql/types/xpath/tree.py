"""A parsed XML document, with XPath's axes and the markup of its nodes.

The nodes are kept in one list in document order, and are referred to by their index. An element is followed by its
attributes and then by its descendants. As in PostgreSQL, a CDATA section is a text node of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from functools import partial
from typing import Any, Final
from xml.parsers import expat

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import CACHED_LENGTH_MAX, converted, joined, paced, pause, text_cache
from txndb.sql.types.corrections import UNCORRECTED
from txndb.sql.types.xmlnames import NameEscapes
from txndb.sql.types.xmltext import MalformedError, Reader, read_with_all_names

XML_NAMESPACE: Final = "http://www.w3.org/XML/1998/namespace"
_NODE_BYTES: Final = 256
_ESCAPES: Final = {"&": "&amp;", "<": "&lt;", ">": "&gt;"}
_IN_RESULT: Final = str.maketrans(_ESCAPES | {"\r": "&#x0d;"})
_IN_TEXT: Final = str.maketrans(_ESCAPES | {"\r": "&#13;"})
_IN_ATTRIBUTE: Final = _IN_TEXT | str.maketrans({'"': "&quot;", "\n": "&#10;", "\t": "&#9;"})


class NodeKind(Enum):
    ROOT = auto()
    ELEMENT = auto()
    NAMESPACE = auto()
    """An attribute that declares a namespace."""
    ATTRIBUTE = auto()
    TEXT = auto()
    CDATA = auto()
    COMMENT = auto()
    INSTRUCTION = auto()
    REFERENCE = auto()
    """A reference to an entity whose text is outside the value. Markup keeps it, but no path selects it."""


TEXTS: Final = (NodeKind.TEXT, NodeKind.CDATA)
_IN_TAG: Final = (NodeKind.NAMESPACE, NodeKind.ATTRIBUTE)


class Node(msgspec.Struct, gc=False):
    kind: NodeKind
    parent: int
    content: int
    """The index after the node's attributes."""
    end: int
    """The index after the node's descendants."""
    name: str = ""
    value: str = ""
    namespace: int = 0
    """The index of the declaration of its namespace, or 0 if there is none."""
    uri: str = ""

    @property
    def local_name(self) -> str:
        return self.name.rpartition(":")[2]


def escaped(text: str, escapes: dict[int, str] = _IN_RESULT) -> str:
    return converted(lambda piece: piece.translate(escapes), text)


class Tree:
    """The nodes of a document. The root, which is the parent of the outermost element, has the index 0."""

    def __init__(self, nodes: list[Node], *, has_references: bool) -> None:
        self.nodes = nodes
        self._has_references = has_references

    def along(self, axis: str, at: int) -> Iterable[int]:
        """Return the nodes on an axis of the node `at`, the nearest first."""
        if not self._has_references:
            return self._along(axis, at)
        return (one for one in self._along(axis, at) if self.nodes[one].kind is not NodeKind.REFERENCE)

    def _along(self, axis: str, at: int) -> Iterable[int]:
        node = self.nodes[at]
        match axis:
            case "self":
                return (at,)
            case "child":
                return self._siblings(node.content, node.end)
            case "attribute":
                in_tag = paced(range(at + 1, node.content))
                return (one for one in in_tag if self.nodes[one].kind is NodeKind.ATTRIBUTE)
            case "parent":
                return (node.parent,) if at else ()
            case "ancestor":
                return self._upward(node.parent)
            case "ancestor-or-self":
                return self._upward(at)
            case "descendant":
                return self._onward(node.content, node.end)
            case "descendant-or-self":
                return self._onward(at, node.end)
            case "following":
                return self._onward(max(node.end, self.nodes[node.parent].content), len(self.nodes))
            case "preceding":
                earlier = ((one, self.nodes[one]) for one in paced(range(at - 1, 0, -1)))
                return (one for one, other in earlier if other.end <= at and other.kind not in _IN_TAG)
        if not at or node.kind in _IN_TAG:
            return ()
        if axis == "following-sibling":
            return self._siblings(node.end, self.nodes[node.parent].end)
        return self._earlier_siblings(at)

    def _upward(self, at: int) -> Iterator[int]:
        while at >= 0:
            pause()
            yield at
            at = self.nodes[at].parent

    def _onward(self, at: int, end: int) -> Iterator[int]:
        while at < end:
            pause()
            yield at
            at = self.nodes[at].content

    def _siblings(self, at: int, end: int) -> Iterator[int]:
        while at < end:
            pause()
            yield at
            at = self.nodes[at].end

    def _earlier_siblings(self, at: int) -> Iterator[int]:
        parent = self.nodes[at].parent
        while at > self.nodes[parent].content:
            at = next(one for one in self._upward(at - 1) if self.nodes[one].parent == parent)
            yield at

    def string_value(self, at: int) -> str:
        node = self.nodes[at]
        inner = (self.nodes[one] for one in self._onward(node.content, node.end))
        text = node.value or joined("", (one.value for one in inner if one.kind in TEXTS))
        pause(1 + len(text) // 256)
        return text

    def markup(self, at: int) -> str:
        """Return a node as an xml value. An element declares the namespaces that it needs from its ancestors."""
        node = self.nodes[at]
        if node.kind in (NodeKind.TEXT, NodeKind.ATTRIBUTE):
            return escaped(node.value)
        if node.kind is NodeKind.ROOT:
            lines = (self.markup(child) + "\n" for child in self.along("child", at))
            return '<?xml version="1.0" encoding="UTF-8"?>\n' + joined("", lines)
        used = dict.fromkeys(self.nodes[one].namespace for one in paced(range(at, node.end)))
        return joined("", self._pieces(at, [one for one in used if 0 < one < at]))

    def _pieces(self, first: int, inherited: list[int]) -> Iterator[str]:
        unclosed: list[Node] = []
        for at in self._onward(first, self.nodes[first].end):
            node = self.nodes[at]
            match node.kind:
                case NodeKind.TEXT:
                    yield escaped(node.value, _IN_TEXT)
                case NodeKind.CDATA:
                    yield f"<![CDATA[{node.value}]]>"
                case NodeKind.COMMENT:
                    yield f"<!--{node.value}-->"
                case NodeKind.REFERENCE:
                    yield f"&{node.name};"
                case NodeKind.INSTRUCTION:
                    yield f"<?{node.name} {node.value}?>" if node.value else f"<?{node.name}?>"
                case _:
                    yield f"<{node.name}"
                    in_tag = [*range(at + 1, node.content), *(inherited if at == first else ())]
                    for one in sorted(in_tag, key=lambda one: self.nodes[one].kind is NodeKind.ATTRIBUTE):
                        yield f' {self.nodes[one].name}="{escaped(self.nodes[one].value, _IN_ATTRIBUTE)}"'
                    yield ">" if node.content < node.end else "/>"
                    if node.content < node.end:
                        unclosed.append(node)
            while unclosed and unclosed[-1].end == node.content:
                yield f"</{unclosed.pop().name}>"


class _Builder(Reader):
    def __init__(self) -> None:
        super().__init__()
        self.nodes = [Node(NodeKind.ROOT, parent=-1, content=1, end=1)]
        self._parent = 0
        self._texts: list[str] = []
        self._scopes: list[dict[str, int]] = []
        """For each open element, the indexes of its namespace declarations by their prefixes."""
        self._default_namespaces: dict[str, dict[str, str]] = {}
        """The namespace declarations that the DTD gives to elements. As in PostgreSQL, other defaults do not count."""
        self._nodes_before_dtd = 0
        self.has_references = False
        self.expands_parameter_entities = not UNCORRECTED.get()

    def set_handlers(self, parser: expat.XMLParserType) -> None:
        super().set_handlers(parser)
        parser.buffer_text = True
        parser.CharacterDataHandler = self._add_characters
        parser.StartCdataSectionHandler = self._end_text
        parser.EndCdataSectionHandler = self._end_cdata
        parser.CommentHandler = lambda text: self._add(NodeKind.COMMENT, "", text)
        parser.ProcessingInstructionHandler = lambda name, text: self._add(NodeKind.INSTRUCTION, name, text)
        parser.StartDoctypeDeclHandler = self._start_dtd
        parser.EndDoctypeDeclHandler = self._end_dtd
        if self.expands_parameter_entities:
            parser.AttlistDeclHandler = partial(self._declare_attribute, parser.AttlistDeclHandler)
            parser.SetParamEntityParsing(expat.XML_PARAM_ENTITY_PARSING_ALWAYS)
            parser.SkippedEntityHandler = self._skip_entity
            parser.ExternalEntityRefHandler = partial(
                self._skip_external_entity, parser.ExternalEntityParserCreate
            )

    def _declare_attribute(self, count: Callable[..., object] | None, *declaration: Any) -> None:
        if count is not None:
            count(*declaration)
        element, attribute, _, default, _ = declaration
        if default is not None and attribute.partition(":")[0] == "xmlns":
            self._default_namespaces.setdefault(element, {}).setdefault(attribute, default)

    def _skip_entity(self, name: str, is_parameter: bool) -> None:
        if is_parameter:  # Expat would ignore all later declarations.
            raise MalformedError(f'The parameter entity "{name}" is not declared.')
        self._add(NodeKind.REFERENCE, name, "")
        self.has_references = True

    def _skip_external_entity(
        self, new_parser: Callable[[None], expat.XMLParserType], open_names: str | None, *_location: object
    ) -> int:
        """Treat an external entity as empty. `open_names` has the entities being expanded, or is None in a DTD."""
        if open_names is None:
            new_parser(None).Parse(b"", True)
        else:
            (name,) = self.external_names.intersection(open_names.split("\f"))
            self._skip_entity(name, is_parameter=False)
        return 1

    def _start_dtd(self, *_declaration: object) -> None:
        self._nodes_before_dtd = len(self.nodes)

    def _end_dtd(self) -> None:
        del self.nodes[self._nodes_before_dtd :]  # Its comments are not part of the document.

    def _add(self, kind: NodeKind, name: str, value: str) -> int:
        self._end_text()
        self.progress.add(_NODE_BYTES)
        at = len(self.nodes)
        self.nodes.append(Node(kind, self._parent, content=at + 1, end=at + 1, name=name, value=value))
        return at

    def _add_characters(self, text: str) -> None:
        self.progress.add(len(text))
        self._texts.append(text)

    def _take_text(self) -> str:
        text = joined("", self._texts)
        self._texts.clear()
        return text

    def _end_text(self) -> None:
        if self._texts:
            self._add(NodeKind.TEXT, "", self._take_text())

    def _end_cdata(self) -> None:
        self._add(NodeKind.CDATA, "", self._take_text())

    def start_element(self, name: str, attributes: dict[str, str]) -> None:
        super().start_element(name, attributes)
        self._parent = self._add(NodeKind.ELEMENT, name, "")
        self._scopes.append({})
        named = [self._parent]
        for attribute, value in self._default_namespaces.get(name, {}).items():
            pause()
            attributes.setdefault(attribute, value)
        for attribute, value in attributes.items():
            first, _, prefix = attribute.partition(":")
            if first == "xmlns":
                self._scopes[-1][prefix] = self._add(NodeKind.NAMESPACE, attribute, value)
            else:
                at = self._add(NodeKind.ATTRIBUTE, attribute, value)
                if prefix:
                    named.append(at)
        self.nodes[self._parent].content = len(self.nodes)
        for at in paced(named):
            self._resolve(self.nodes[at])

    def _resolve(self, node: Node) -> None:
        prefix = node.name.rpartition(":")[0]
        declaration = next((scope[prefix] for scope in reversed(self._scopes) if prefix in scope), 0)
        if prefix == "xml":
            node.uri = XML_NAMESPACE
        elif uri := self.nodes[declaration].value:
            node.namespace = declaration
            node.uri = uri
        elif prefix:
            raise MalformedError(f'The namespace prefix "{prefix}" is not declared.')

    def end_element(self, name: str) -> None:
        super().end_element(name)
        self._end_text()
        self._scopes.pop()
        element = self.nodes[self._parent]
        element.end = len(self.nodes)
        self._parent = element.parent


def _build(text: str) -> Tree:
    try:
        builder, escapes = read_with_all_names(_Builder, text, is_document=True)
    except MalformedError as error:
        raise sql_error(
            SqlState.INVALID_XML_DOCUMENT, "could not parse XML document", detail=str(error)
        ) from None
    builder.nodes[0].end = len(builder.nodes)
    if escapes is not None:
        for node in paced(builder.nodes):
            _unescape(node, escapes)
    return builder.progress.finish(Tree(builder.nodes, has_references=builder.has_references))


def _unescape(node: Node, escapes: NameEscapes) -> None:
    node.name = escapes.unescape(node.name)
    node.value = escapes.unescape(node.value)
    node.uri = escapes.unescape(node.uri)


_build_cached: Final = text_cache(4)(_build)


def tree_of(text: str) -> Tree:
    """Parse a document. The last small ones are kept, because a query often takes several values from each."""
    is_small = len(text) <= CACHED_LENGTH_MAX and "<!ENTITY" not in text
    is_as_usual = not (UNCORRECTED.get() and "<!DOCTYPE" in text)
    return _build_cached(text) if is_small and is_as_usual else _build(text)
