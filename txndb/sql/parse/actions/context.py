"""The context that every parser action receives, and the helpers that actions share."""

from __future__ import annotations

from typing import Any, Generic, NoReturn, TypeVar

from txndb.errors import FeatureNotSupportedError, SqlError
from txndb.sql.parse import ast
from txndb.sql.parse.ast.objects import BUCKET_COUNT, DEFAULT_BUCKETS
from txndb.sql.parse.tokens import Token, syntax_error, tokenize

N = TypeVar("N", bound=ast.Node)


class ParseContext:
    """The state of one parse: the text and the look-ahead token."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.lookahead = Token("EOF", "", len(sql), len(sql))
        self.set_operations: list[ast.SetOperation] = []
        """The operands of these nodes are lists until the parse ends, so that a chain grows in linear time."""

    def fail(self, pos: int | None) -> SqlError:
        """Return a syntax error at the token that starts at `pos`, or at the look-ahead if `pos` is None."""
        if pos is None:
            return syntax_error(self.sql, self.lookahead)
        token = next(t for t in tokenize(self.sql) if t.start == pos - 1)
        return syntax_error(self.sql, token)


def unsupported(what: str, pos: int) -> NoReturn:
    raise FeatureNotSupportedError(f"{what} not supported yet", position=pos)


def pairs_of(options: list[ast.StorageParameter] | None) -> tuple[tuple[str, str], ...]:
    """Return the names and values of WITH (…). A name without a value means true."""
    return tuple((option.name, "true" if option.value is None else option.value) for option in options or ())


def index_storage(
    using_hash: bool | None, options: list[ast.StorageParameter] | None, tablespace: str | None
) -> ast.Storage:
    """Return the storage clauses of an index or a key. USING HASH after its columns implies a `bucket_count`."""
    pairs = pairs_of(options)
    if using_hash and BUCKET_COUNT not in dict(pairs):
        pairs += ((BUCKET_COUNT, str(DEFAULT_BUCKETS)),)
    return ast.Storage(pairs, tablespace)


class NodeBuilder(Generic[N]):
    """The action of a rule whose children are the fields of one node.

    `children` names the field of each child in order, and a leading `_` ignores the child. A token is stored as its
    value and a list as a tuple. A field whose child is absent takes its value from `fixed`, then from the node's
    default, and is otherwise None.
    """

    def __init__(self, node: type[N], children: str = "", **fixed: object) -> None:
        self._node = node
        self.children = children.split()
        defaults = dict(
            zip(reversed(node.__struct_fields__), reversed(node.__struct_defaults__), strict=False)
        )
        self._fixed = {name: None for name in node.__struct_fields__ if name not in defaults} | fixed

    def __call__(self, ctx: ParseContext, pos: int, *children: object) -> N:
        fields: dict[str, Any] = dict(self._fixed)
        for name, child in zip(self.children, children, strict=False):
            if child is not None and name[0] != "_":
                fields[name] = (
                    child.value if type(child) is Token else tuple(child) if type(child) is list else child
                )
        return self._node(**fields, pos=pos)
