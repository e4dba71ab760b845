"""The stored form of a definition: a view's query, a default, a CHECK, a policy, an index expression and the like.

A definition is a tree of `Node`s in which every name is resolved. `binder.definitions.resolver` builds it, and
`binder.definitions.restorer` turns it back into syntax. Most kinds of node mirror SQL's grammar
(`binder.definitions.tree_format`). These refer to the catalog:

    relation(id, only)                  a table, view or sequence
    name(parts, only, version)          a system relation, in its form in that version of PostgreSQL, or else in 15
    column(range, owner, position, slot)  a column of a FROM item. `owner` is the id of its relation or composite type,
                                        or 0 for the table that holds the definition
    field(base, owner, position)        an attribute of a composite value
    make composite(owner, position, value, …)  a row constructor that is coerced to a composite type
    name of(owner, position)            a column that INSERT or UPDATE assigns
    attributes(owner)                   all attributes of the composite type that a function in FROM returns
    function(id)                        a user's function. A built-in one is stored by its name in pg_catalog
    member(extension, expression)       an expression whose function or operator belongs to an extension
    corrected(expression, corrections)  an expression that has the corrections up to this one, or else up to 22
    type(oid, typmod)                   a type or a domain
    constant(type, value)               the value is text, or for types that the catalog defines one of:
    label(number), object(id), by name(text, oid if known), array(items), bounds(array, lower bounds),
    composite(position, value, position, value, …)

The oid of "by name" is absent before cluster version 19. It is None if the name is ambiguous
(`upgrades.named_constants`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import msgspec

from txndb.exceptions import StoreError
from txndb.sql.bridge import popped
from txndb.sql.catalog.oids import oid_of
from txndb.sql.functions.extensions import EXTENSIONS, EXTENSIONS_BY_ID
from txndb.sql.types.core import USER_TYPES, type_extension, type_owner

FORMAT_VERSION: Final = 1
WHOLE_OBJECT: Final = -1
PRIMARY_KEY: Final = -2
"""`WHOLE_OBJECT` and `PRIMARY_KEY` replace the column position in a `Reference`. A query that groups by a primary key
may depend on that key.
"""


class Node(msgspec.Struct, frozen=True, array_like=True):
    """A node of a stored tree. A sequence is a node of the kind "list"."""

    kind: str
    fields: tuple[Node | str | int | bool | None, ...] = ()


Value = Node | str | int | bool | None


def node(kind: str, *fields: Value) -> Node:
    return Node(kind, fields)


class Reference(NamedTuple):
    """An object or a column that a definition depends on. The id 0 means the table that holds the definition."""

    object_id: int
    column: int = WHOLE_OBJECT


class Definition:
    """A resolved tree with the objects and columns that it depends on.

    `text` is set while the definition is stored as SQL text (`upgrades.texts`). `tree` is None if it does not bind.
    """

    __slots__ = ("_has_constant_without_oid", "references", "text", "tree")

    def __init__(self, tree: Node | None, references: tuple[Reference, ...] = (), text: str = "") -> None:
        self.tree = tree
        self.references = references
        self.text = text
        self._has_constant_without_oid: bool | None = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Definition) and (self.tree, self.text) == (other.tree, other.text)

    def __hash__(self) -> int:
        return hash(self.references)

    def __repr__(self) -> str:
        return f"Definition({self.text or self.tree!r})"

    @property
    def collated_column(self) -> int | None:
        """If the definition is just a column with a COLLATE clause, the position of that column."""
        match self.tree:
            case Node(kind="collate", fields=(Node(kind="column", fields=(_, _, int(position), *_)), *_)):
                return position
        return None

    @property
    def has_constant_without_oid(self) -> bool:
        """Whether a constant has only the name of its object, as before cluster version 19."""
        if self._has_constant_without_oid is None:
            self._has_constant_without_oid = self.tree is not None and _lacks_oid(self.tree)
        return self._has_constant_without_oid

    @property
    def own_columns(self) -> list[int]:
        """The positions of the columns that the definition reads from its own table."""
        return [column for object_id, column in self.references if not object_id and column >= 0]

    @property
    def used_ids(self) -> set[int]:
        """The ids of the stored objects that the definition references, except its own table."""
        return {one.object_id for one in self.references} - {0, *EXTENSIONS_BY_ID}

    def renumbered(self, new_id: Callable[[int], int]) -> Definition:
        """Return the definition with each object id in it mapped through `new_id`."""

        def change(one: Node) -> Node:
            if one.kind == "by name" and isinstance(oid := one.fields[-1], int):
                return node(one.kind, one.fields[0], oid_of(new_id(oid)))
            at = _ID_FIELDS.get(one.kind)
            old = None if at is None else one.fields[at]
            if at is None or not old or not isinstance(old, int):
                return one
            new = renumbered_oid(old, new_id) if one.kind == "type" else new_id(old)
            return Node(one.kind, (*one.fields[:at], new, *one.fields[at + 1 :]))

        references = tuple(Reference(one and new_id(one), column) for one, column in self.references)
        return Definition(self.tree and transformed(self.tree, change), references, self.text)


_ID_FIELDS: Final = {
    **dict.fromkeys(("relation", "name of", "attributes", "make composite", "function", "type", "object"), 0),
    **dict.fromkeys(("column", "field"), 1),
}
"""For each kind of node that refers to the catalog, the field that holds the id."""


def renumbered_oid(oid: int, new_id: Callable[[int], int]) -> int:
    """Return the oid that a type has when the object that defines it gets another id."""
    return oid + 2 * (new_id(type_owner(oid)) - type_owner(oid)) if oid >= USER_TYPES else oid


def nodes_of(tree: Node) -> Iterator[Node]:
    """Yield all nodes of a tree, parents first."""
    stack = [tree]
    for one in popped(stack):
        yield one
        stack += [field for field in reversed(one.fields) if isinstance(field, Node)]


def _lacks_oid(tree: Node) -> bool:
    """Unlike `nodes_of`, this never lets other tasks run, because the catalog calls it while it updates its indexes."""
    nodes = [tree]
    while nodes:
        one = nodes.pop()
        if one.kind == "by name" and len(one.fields) == 1:
            return True
        nodes += [field for field in one.fields if isinstance(field, Node)]
    return False


def transformed(tree: Node, change: Callable[[Node], Node]) -> Node:
    """Apply `change` to every node, from the leaves up."""
    fields = [transformed(field, change) if isinstance(field, Node) else field for field in tree.fields]
    return change(Node(tree.kind, tuple(fields)))


def references_in(tree: Node) -> set[Reference]:
    """Return the objects and columns that a tree names. Built-in relations may be among them."""
    found = set()
    for one in nodes_of(tree):
        fields: Any = one.fields
        if one.kind in ("column", "field"):
            found.add(Reference(fields[1], fields[2]))
        elif one.kind == "name of":
            found.add(Reference(*fields))
        elif one.kind == "member":
            found.add(Reference(fields[0]))
        elif one.kind == "type" and (extension := type_extension(fields[0])):
            found.add(Reference(EXTENSIONS[extension].id))
        elif one.kind in _ID_FIELDS and (one.kind != "type" or fields[0] >= USER_TYPES):
            found.add(Reference(type_owner(fields[0]) if one.kind == "type" else fields[0]))
    return found


def encode_definition(definition: Definition) -> object:
    """Return the form in which a descriptor stores a definition."""
    return definition.text or (FORMAT_VERSION, definition.tree, definition.references)


def decode_definition(_: type, stored: Any) -> Definition:
    if isinstance(stored, str):
        return Definition(None, (), stored)
    if stored[0] != FORMAT_VERSION:
        raise StoreError(f"a definition is stored in format {stored[0]}, which needs a later release")
    return Definition(msgspec.convert(stored[1], Node), tuple(Reference(*one) for one in stored[2]))
