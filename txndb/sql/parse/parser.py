"""The entry point of the parser: `parse` turns a string of statements into syntax trees.

A PostgreSQL statement that txndb does not support is rejected by its first words before the grammar sees it, so that
the error names the construct (`CREATE RULE is not supported yet`). Unsupported clauses inside a statement are rejected
by the grammar's `unsupported_*` rules.

Invariants
 1. Nothing but SqlError and FeatureNotSupportedError leaves `parse`, whatever the text.
 2. All statements of a string are parsed before any is returned (a syntax error in the last runs none).
"""

from __future__ import annotations

from functools import cache, lru_cache
from itertools import accumulate, pairwise
from operator import attrgetter
from typing import Any, Final, cast

import msgspec

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.resources import limits
from txndb.sql.bridge import yield_point
from txndb.sql.parse import ast, lalr
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.actions.index import ACTIONS
from txndb.sql.parse.column_names import first_operand
from txndb.sql.parse.keywords import words
from txndb.sql.parse.precedence import too_deep
from txndb.sql.parse.tokens import Token, check_length, tokenize

_UNSUPPORTED_FIRST: Final = words("""checkpoint import load security""")
_DDL_VERBS: Final = words("create drop alter")
_TWO_WORDS: Final = words(
    """access event foreign materialized operator user default large procedural trusted"""
)
_OBJECTS: Final = words(
    """access aggregate cast collation conversion default domain event extension foreign function group
    language large materialized operator owned policy procedural procedure role routine rule
    schema sequence server statistics system tablespace transform trigger trusted type user view"""
)
_UNSUPPORTED_GRANT_KINDS: Final = words("language large foreign parameter")
_UNSUPPORTED_XML: Final = words("xmlelement xmlexists xmlforest xmlpi xmlroot xmltable")
_CREATE_PREFIXES: Final = words("or replace temp temporary local global")


@cache
def _parser() -> lalr.Parser:
    """Return the shared parser. It is built on first use, which takes about 20 ms."""
    return lalr.Parser(lalr.load(), ACTIONS)


def parse(sql: str) -> list[ast.Statement]:
    """Parse the statements of `sql` and return them in order, without the empty ones.

    Each statement's `pos` and `end` give its place in the text.
    """
    check_length(sql)
    tokens = tokenize(sql)
    if "ATOMIC" in map(attrgetter("kind"), tokens):
        tokens = _with_atomic_bodies(sql, tokens)
    statements: list[ast.Statement] = []
    first = 0
    for at, token in enumerate(tokens):
        if token.kind in ("SEMICOLON", "EOF"):
            if at > first:
                statements.append(_statement(ParseContext(sql), tokens[first : at + 1]))
                if len(tokens) > limits.STATEMENT_TURN_STEPS:
                    yield_point(at - first)
            first = at + 1
    return statements


def _with_atomic_bodies(sql: str, tokens: list[Token]) -> list[Token]:
    """Turn the text between BEGIN ATOMIC and its END into one string token, so that its semicolons end no statement."""
    made: list[Token] = []
    open_ends = 0
    for token in tokens:
        yield_point()
        if not open_ends or token.kind == "EOF":
            open_ends = int(token.kind == "ATOMIC" and bool(made) and made[-1].kind == "BEGIN")
            made.append(token)
            continue
        open_ends += (token.kind == "CASE") - (token.kind == "END")
        if not open_ends:
            start = made[-1].end
            made.append(Token("STRING", sql[start : token.start], start, token.end))
    return made


def parse_one(sql: str) -> ast.Statement:
    """Parse a text that must hold exactly one statement.

    An empty text is a syntax error. Several statements raise PostgreSQL's error "cannot insert multiple commands into a
    prepared statement".
    """
    statements = parse(sql)
    if len(statements) != 1:
        if statements:
            raise sql_error(
                SqlState.SYNTAX_ERROR, "cannot insert multiple commands into a prepared statement"
            )
        raise sql_error(SqlState.SYNTAX_ERROR, "syntax error at end of input", position=len(sql) + 1)
    return statements[0]


@lru_cache(maxsize=1024)
def parse_type_name(text: str) -> ast.TypeName:
    """Parse a type name given as text, such as the `numeric(10,2)[]` in `'numeric(10,2)[]'::regtype`."""
    depth = accumulate((token.kind == "LPAR") - (token.kind == "RPAR") for token in tokenize(text))
    try:
        if min(depth) >= 0:
            found: Any = parse_one(f"SELECT CAST(NULL AS {text}\n)")
            return cast(ast.TypeName, found.body.targets[0].expr.type)
    except SqlError as error:
        if error.code != SqlState.SYNTAX_ERROR:
            error.position = 0
            raise
    raise sql_error(SqlState.SYNTAX_ERROR, f'invalid type name "{text}"')


def parse_with_constants(sql: str) -> tuple[ast.Statement, list[int]]:
    """Parse a statement without a semicolon. Also return the positions of the constants that it has as expressions."""
    ctx = ParseContext(sql)
    return _statement(ctx, tokenize(sql)), ctx.constant_positions


def _statement(ctx: ParseContext, tokens: list[Token]) -> ast.Statement:
    sql = ctx.sql
    _reject_unsupported_statement(tokens)
    if tokens[0].kind == "CREATE":
        tokens = _with_aggregate_arguments(tokens)
    try:
        tree = _parser().parse(sql, tokens, ctx)
    except SqlError as error:
        _reject_unsupported_object(sql, tokens)
        _reject_unsupported_clause(tokens, error)
        raise
    assert isinstance(tree, ast.Statement), "the start rule is a statement"
    for chain in ctx.set_operations:
        msgspec.structs.force_setattr(chain, "operands", tuple(chain.operands))
    tree = _rewrite_select_into(tree)
    if len(tokens) > limits.STATEMENT_DEPTH_MAX:
        check_depth(tree)
    # the span includes any parentheses around a query
    msgspec.structs.force_setattr(tree, "pos", tokens[0].start + 1)
    msgspec.structs.force_setattr(tree, "end", tokens[-2].end)
    return tree


def _with_aggregate_arguments(tokens: list[Token]) -> list[Token]:
    """Insert a dummy argument list `(*)` into the old syntax `CREATE AGGREGATE name (basetype = …, …)`.

    That syntax has options but no argument list, and with one token of look-ahead the parser cannot tell the two apart.
    The tokens of any other statement are returned unchanged.
    """
    kinds = [token.kind for token in tokens[:12]]
    if kinds[3 if kinds[1:3] == ["OR", "REPLACE"] else 1] != "AGGREGATE" or "LPAR" not in kinds:
        return tokens
    at = kinds.index("LPAR")
    if kinds[at + 2 : at + 3] != ["EQ"]:
        return tokens
    none = [Token(kind, "", tokens[at].start, tokens[at].start) for kind in ("LPAR", "STAR", "RPAR")]
    return [*tokens[:at], *none, *tokens[at:]]


def _rewrite_select_into(tree: ast.Statement) -> ast.Statement:
    """Rewrite SELECT … INTO as CREATE TABLE … AS."""
    if isinstance(tree, ast.Explain):
        return msgspec.structs.replace(tree, statement=_rewrite_select_into(tree.statement))
    if not isinstance(tree, ast.Query):
        return tree
    first = first_operand(tree)
    if not isinstance(first, ast.Select) or first.into is None:
        return tree
    into = first.into
    query = msgspec.structs.replace(tree, body=_without_into(tree.body))
    return ast.CreateTableAs(into.name, query, persistence=into.persistence, pos=tree.pos, end=tree.end)


def _without_into(body: ast.QueryBody) -> ast.QueryBody:
    """Remove the INTO clause from the first SELECT of a query."""
    if isinstance(body, ast.Query):
        return msgspec.structs.replace(body, body=_without_into(body.body))
    if isinstance(body, ast.SetOperation):
        return msgspec.structs.replace(body, operands=(_without_into(body.operands[0]), *body.operands[1:]))
    return msgspec.structs.replace(body, into=None)


def check_depth(tree: ast.Node) -> None:
    """Raise 54001 if a syntax tree is deeper than `STATEMENT_DEPTH_MAX`. The check itself uses no recursion."""
    stack: list[tuple[object, int]] = [(tree, 1)]
    seen = 0
    while stack:
        node, depth = stack.pop()
        seen += 1
        if not seen % (4 * limits.STATEMENT_TURN_STEPS):
            yield_point(limits.STATEMENT_TURN_STEPS)
        if isinstance(node, tuple):
            stack.extend((item, depth) for item in node)
        elif isinstance(node, ast.Node) and type(node) is not ast.Literal:
            if depth > limits.STATEMENT_DEPTH_MAX:
                raise too_deep(node.pos)
            for field in node.__struct_fields__:
                child = getattr(node, field)
                if isinstance(child, ast.Node | tuple):
                    stack.append((child, depth + 1))


def _reject_unsupported_statement(tokens: list[Token]) -> None:
    """Raise 0A000 if the first words show a PostgreSQL statement that txndb does not support."""
    first = tokens[0]
    word = first.value
    if first.kind not in ("IDENT", "GRANT", "DO", "CREATE", "DROP", "ALTER"):
        return
    if word in _UNSUPPORTED_FIRST:
        raise FeatureNotSupportedError(f"{word.upper()} is not supported yet", position=first.start + 1)


def _in_grammar(sql: str, prefix: list[Token], end: Token) -> bool:
    """Return whether the grammar has a statement that begins with the tokens `prefix`. `end` is the closing token."""
    try:
        _parser().parse(sql, [*prefix, end], ParseContext(sql))
    except SqlError as error:
        return error.position > prefix[-1].start + 1
    return True


def _reject_unsupported_object(sql: str, tokens: list[Token]) -> None:
    """Raise 0A000 if a statement that failed to parse is DDL for an unsupported kind of object, such as CREATE RULE.

    The user then sees "not supported yet" instead of a syntax error.
    """
    first = tokens[0]
    word = tokens[0].value
    if first.kind.lower() not in _DDL_VERBS:
        return
    at = 1
    while word == "create" and tokens[at].value in _CREATE_PREFIXES:
        at += 1
    kind = tokens[at]
    mapping = [token.value for token in tokens[at : at + 3]] in (
        ["user", "mapping", "for"],
        ["user", "mapping", "if"],
    )
    if kind.value not in _OBJECTS or (not mapping and _in_grammar(sql, [first, kind], tokens[-1])):
        return
    name = kind.value
    if kind.value in _TWO_WORDS and tokens[at + 1].kind != "EOF":
        following = tokens[at + 1].value
        if kind.value != "user" or following == "mapping":
            name += f" {following}"
    hint = "Use ALTER DATABASE ... SET, or start each node with --set NAME=VALUE." if name == "system" else ""
    raise FeatureNotSupportedError(
        f"{word.upper()} {name.upper()} is not supported yet", hint=hint, position=first.start + 1
    )


_UNSUPPORTED_ACTIONS: Final = frozenset(
    (
        *("set", "reset", "disable", "enable", "validate", "cluster", "inherit", "no"),
        *("attach", "detach", "replica", "force", "of", "not"),
    )
)
"""The first words of the ALTER TABLE actions that txndb does not support in all of PostgreSQL's forms.

A syntax error at one of these words is reported as "not supported yet".
"""


def _is_mixed_with_split(tokens: list[Token], at: Token) -> bool:
    """Return whether the token `at` follows a comma in an ALTER TABLE that contains SPLIT.

    This suggests that SPLIT AT is combined with another action, which is not supported.
    """
    before = tokens[max(tokens.index(at) - 1, 0)]
    return before.kind == "COMMA" and any(t.value.lower() == "split" for t in tokens)


def _xml_construct_around(tokens: list[Token], at: Token) -> str:
    """Return the name of the unsupported SQL/XML construct in whose parentheses a token is, or ""."""
    callers = []
    for before, token in pairwise(tokens):
        if token.start >= at.start:
            break
        if token.kind == "LPAR":
            callers.append(before.value)
        elif token.kind == "RPAR":
            del callers[-1:]
    return next((name.upper() for name in callers if name in _UNSUPPORTED_XML), "")


def _reject_unsupported_clause(tokens: list[Token], error: SqlError) -> None:
    """Raise 0A000 instead of a syntax error at a PostgreSQL clause that txndb does not support."""
    first = tokens[0].value
    at = next((t for t in tokens if t.start + 1 == error.position), tokens[-1])
    second = tokens[1].value if len(tokens) > 1 else ""
    what = ""
    if first == "alter" and second == "table" and at.value in _UNSUPPORTED_ACTIONS:
        what = f"ALTER TABLE … {at.value.upper()}"
    elif (
        (first in _DDL_VERBS and second in ("aggregate", "statistics"))
        or (first == "alter" and second == "extension" and at.kind in ("ADD", "DROP"))
        or first == "reindex"
        or (first == "alter" and (second == "database" or (second in ("role", "user") and at.kind == "ALL")))
    ):
        what = f"this form of {first.upper()} {second.upper()}"
    elif first in ("prepare", "commit", "rollback") and second in ("transaction", "prepared"):
        what = "two-phase commit by the client"
    elif first == "copy" and any(t.value == "program" for t in tokens):
        what = "COPY with a file or a program on the server"
    elif first in ("grant", "revoke") and (
        kinds := _UNSUPPORTED_GRANT_KINDS & {at.value, tokens[tokens.index(at) - 1].value}
    ):
        what = f"{first.upper()} … ON {min(kinds).upper()}"
    elif first == "alter" and at.start and _is_mixed_with_split(tokens, at):
        what = "SPLIT AT with other actions"
    else:
        what = _xml_construct_around(tokens, at)
    if what:
        raise FeatureNotSupportedError(f"{what} is not supported yet", position=at.start + 1) from None
