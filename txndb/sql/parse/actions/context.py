"""The context that every parser action receives, and the helpers that actions share."""

from __future__ import annotations

from typing import Any, Generic, NoReturn, TypeVar

from txndb.exceptions import FeatureNotSupportedError, SqlError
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
        """The UNION, INTERSECT and EXCEPT nodes built so far.

        Their operands are mutable lists until the parse ends, so that a long `a UNION b UNION c ...` is built in linear
        time.
        """
        self.constant_positions: list[int] = []
        """The positions of the strings and numbers that the grammar has read as constants, in ascending order.

        Others, such as the string in `date '…'` or the bound in `int[3]`, are part of the syntax around them.
        """

    def fail(self, pos: int | None) -> SqlError:
        """Return a syntax error at the token that starts at `pos`, or at the look-ahead if `pos` is None."""
        if pos is None:
            return syntax_error(self.sql, self.lookahead)
        token = next(t for t in tokenize(self.sql) if t.start == pos - 1)
        return syntax_error(self.sql, token)


def unsupported(what: str, pos: int) -> NoReturn:
    raise FeatureNotSupportedError(f"{what} not supported yet", position=pos)


def pairs_of(options: list[ast.StorageParameter] | None) -> tuple[tuple[str, str], ...]:
    """Return the options of a `WITH (name = value, ...)` clause as pairs. A missing value becomes "true"."""
    return tuple((option.name, "true" if option.value is None else option.value) for option in options or ())


def index_storage(
    using_hash: bool | None, options: list[ast.StorageParameter] | None, tablespace: str | None
) -> ast.Storage:
    """Combine the WITH and TABLESPACE clauses of an index or a key constraint into one node.

    USING HASH after the column list asks for a hash-sharded index, so it adds the default `bucket_count` option unless
    one is given.
    """
    pairs = pairs_of(options)
    if using_hash and BUCKET_COUNT not in dict(pairs):
        pairs += ((BUCKET_COUNT, str(DEFAULT_BUCKETS)),)
    return ast.Storage(pairs, tablespace)


class NodeBuilder(Generic[N]):
    """A parser action that builds one syntax node by copying the rule's children into the node's fields.

    `children` names the field of each child in order, and a leading `_` ignores the child. For example,
    `NodeBuilder(ast.RenameColumn, "old new")` stores the first child in `old` and the second in `new`.

    A token is stored as its value and a list as a tuple. A field whose child is absent takes its value from `fixed`,
    then from the node's default, and is otherwise None.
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
