"""The syntax tree nodes of SQL/JSON. Import them through `ast`.

JSON_VALUE, JSON_TABLE and the others are `FunctionCall`s whose arguments may be `JsonSyntax`. Clauses come last.
"""

from __future__ import annotations

from txndb.sql.parse.ast.queries import Expr, Node, TypeName


class JsonSyntax(Expr, frozen=True, eq=False):
    """An item in the parentheses of a call that only the SQL/JSON functions allow."""


class JsonPair(JsonSyntax, frozen=True, eq=False):
    """`key : value` or `key VALUE value`."""

    key: Expr
    value: Expr


class JsonFormatted(JsonSyntax, frozen=True, eq=False):
    """`arg FORMAT format`, where `format` is "JSON" or "JSON ENCODING UTF8"."""

    arg: Expr
    format: str


class JsonClause(JsonSyntax, frozen=True, eq=False):
    """A clause of an SQL/JSON function or of a column of JSON_TABLE.

    | `kind` | `word` | `args` |
    |---|---|---|
    | ON EMPTY, ON ERROR, ON NULL | the behavior, such as NULL or EMPTY ARRAY | the expression of DEFAULT |
    | UNIQUE KEYS, WRAPPER, QUOTES | the words before it, such as WITH CONDITIONAL | |
    | RETURNING, FORMAT | the format, if there is one | the type of RETURNING |
    | AS, PATH | the name or the path | |
    | PASSING, COLUMNS, QUERY, EXISTS | | `NamedArg`s, `JsonColumn`s, a `Query`, or nothing |
    """

    kind: str
    word: str = ""
    args: tuple[Node, ...] = ()


class JsonColumn(Node, frozen=True, eq=False):
    """A column of JSON_TABLE. FOR ORDINALITY has no type, and NESTED has neither a name nor a type."""

    name: str
    type: TypeName | None
    clauses: tuple[JsonClause, ...] = ()


class IsJson(Expr, frozen=True, eq=False):
    """`arg IS [NOT] JSON kind [WITH UNIQUE KEYS]`. `kind` is SCALAR, ARRAY, OBJECT, or "" for any value."""

    arg: Expr
    kind: str
    unique: bool
    negated: bool
