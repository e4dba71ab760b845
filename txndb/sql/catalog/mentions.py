"""The objects that a kept text names, and the text for a reader with another search path.

Views, defaults and conditions are kept as they were written. pg_dump reads them with an empty search path, and needs
every name with its schema; other clients want none that their path finds.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from typing import Final, Literal

import msgspec

from txndb.errors import TxndbError
from txndb.lexical import IDENTIFIER
from txndb.sql.catalog.descriptors import Descriptor
from txndb.sql.catalog.names import quote_identifier, split_name
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.functions.registry import EXTENSION_NAMES, FUNCTIONS
from txndb.sql.parse import ast, parse
from txndb.sql.types.core import all_types

PUBLIC: Final = ("public",)
"""The search path of kept expressions."""
SELECT: Final = "SELECT "
"""Makes a statement of an expression."""

_NAME: Final = re.compile(rf"{IDENTIFIER}(?:\s*\.\s*{IDENTIFIER})*")
_STRING: Final = re.compile(r"'(?>[^']|'')*+'")

Kind = Literal["relation", "regclass", "type", "function"]


class Mention(msgspec.Struct, frozen=True):
    """A name at `text[start:end]`; that of a regclass is a string constant."""

    kind: Kind
    parts: tuple[str, ...]
    start: int
    end: int


@lru_cache(maxsize=4096)
def mentions_in(sql: str) -> tuple[Mention, ...]:
    """Those of some statements, in the order of the text."""
    found = {}
    for kind, parts, position in _names(tuple(parse(sql)), frozenset()):
        written = (_STRING if kind == "regclass" else _NAME).match(sql, position - 1)
        # The parser also makes up names, as `timezone` of AT TIME ZONE.
        if written is not None and (kind == "regclass" or tuple(split_name(written[0])) == parts):
            found[position] = Mention(kind, parts, *written.span())
    return tuple(found[position] for position in sorted(found))


def _names(node: object, common: frozenset[str]) -> Iterator[tuple[Kind, tuple[str, ...], int]]:
    """`common`: the common tables, which hide relations here."""
    if isinstance(node, tuple):
        for item in node:
            yield from _names(item, common)
    if not isinstance(node, ast.Node):
        return
    tables = getattr(node, "with_", ())
    for table in tables:
        yield from _names(table, common | {other.name for other in tables if table.recursive})
        common |= {table.name}
    match node:
        case ast.TableRef(name=name) if name.schema or name.name not in common:
            yield "relation", name.parts, name.pos
        case ast.Insert(table=name) | ast.Update(table=name) | ast.Delete(table=name):
            yield "relation", name.parts, name.pos
        case ast.TypeName():
            yield "type", node.parts, node.pos
        case (
            ast.Cast(arg=ast.Literal(kind="string") as text, type=ast.TypeName(name="regclass", array_dims=0))
            | ast.FunctionCall(
                name=(*_, "nextval" | "currval" | "setval"), args=(ast.Literal(kind="string") as text, *_)
            )
        ):
            if _NAME.fullmatch(str(text.value)):
                yield "regclass", tuple(split_name(str(text.value))), text.pos
        case ast.FunctionCall():
            yield "function", node.name, node.pos
    yield from _names(tuple(getattr(node, f) for f in node.__struct_fields__ if f != "with_"), common)


class Namespace:
    """What names mean along one search path. `uses`: ids that the text is known to use, which tell a user's function
    from a built-in one of its name."""

    def __init__(
        self, catalog: Catalog, database_id: int, path: Sequence[str] = PUBLIC, uses: Collection[int] = ()
    ) -> None:
        self._catalog = catalog
        self._database_id = database_id
        self._path = path
        self._uses = uses

    def find(self, kind: Kind, parts: Sequence[str]) -> tuple[str, Sequence[Descriptor]]:
        """The schema and the objects, several for overloads; no schema for what is PostgreSQL's own, or unknown."""
        name = parts[-1]
        for schema in parts[-2:-1] or self._path:
            stored = self._catalog.schema(schema, self._database_id)
            found = self._in_schema(kind, name, stored.id) if stored is not None else []
            if found and len(parts) == 1 and _is_built_in(kind, name):
                found = [one for one in found if one.id in self._uses]
            if found or (schema == "public" and kind in ("type", "function") and name in EXTENSION_NAMES):
                return schema, found
        return "", []

    def _in_schema(self, kind: Kind, name: str, schema_id: int) -> list[Descriptor]:
        catalog, here = self._catalog, self._database_id
        if kind == "function":
            return [found for found in catalog.overloads(here, name) if found.schema_id == schema_id]
        found = (kind == "type" and catalog.type(here, name, schema_id)) or catalog.relation(
            here, name, schema_id
        )
        return [found] if found else []

    def objects_in(self, sql: str) -> list[Descriptor]:
        """What the statements name."""
        return [found for mention in mentions_in(sql) for found in self.find(mention.kind, mention.parts)[1]]

    def spell(self, kind: Kind, schema: str, name: str) -> str:
        """A name, with its schema unless the path leads there."""
        visible = self.find(kind, (name,))[0] == schema
        return ".".join(map(quote_identifier, (name,) if visible else (schema, name)))

    def statement_for(self, reader: Namespace, sql: str, kinds: tuple[Kind, ...] = ()) -> str:
        """The text that means to the reader what this one means here; `kinds`: only such names are looked at."""
        for mention in reversed(mentions_in(sql)):
            schema, _ = self.find(mention.kind, mention.parts)
            # Without its schema a relation's name might be a common table's.
            if (
                schema
                and mention.kind in (kinds or (mention.kind,))
                and not (mention.kind == "relation" and mention.parts[1:])
            ):
                name = reader.spell(mention.kind, schema, mention.parts[-1])
                sql = sql[: mention.start] + _as_written(mention, name, sql) + sql[mention.end :]
        return sql

    def expression_for(self, reader: Namespace, text: str, kinds: tuple[Kind, ...] = ()) -> str:
        """The same of an expression. A text that is none is given back as it is."""
        try:
            return self.statement_for(reader, SELECT + text, kinds).removeprefix(SELECT)
        except TxndbError:
            return text


def _as_written(mention: Mention, name: str, sql: str) -> str:
    if mention.kind != "regclass":
        return name
    is_argument = sql[mention.end :].lstrip().startswith((",", ")")) and sql[
        : mention.start
    ].rstrip().endswith("(")
    return "'" + name.replace("'", "''") + "'" + "::regclass" * is_argument


def _is_built_in(kind: Kind, name: str) -> bool:
    if kind == "function":
        return name in FUNCTIONS
    return kind == "type" and any(type_.name == name for type_ in all_types())
