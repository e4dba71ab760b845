"""Expressions that are kept – defaults and CHECKs – mean the same whoever evaluates them, and whenever.

A literal of a date or time is read when the expression is defined, in that session's time zone, and kept written out:
`DEFAULT '2020-01-01'` of a timestamptz column as '2020-01-01 00:00:00-05', `'now'::timestamp` as that moment.
PostgreSQL keeps the value, too. Calls such as `now()` stay calls.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from txndb.errors import TxndbError, sql_error
from txndb.lexical import IDENTIFIER
from txndb.sql.binder.coerce import MOMENTS, coerce
from txndb.sql.binder.deparse import quote_literal
from txndb.sql.binder.dml import assign, bind_default, column_type, next_value_text, parse_expression
from txndb.sql.binder.expressions import ExprBinder
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import CheckDesc, ColumnDesc, TableDesc
from txndb.sql.catalog.mentions import Namespace
from txndb.sql.catalog.names import quote_identifier
from txndb.sql.catalog.rowtypes import fields_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.parse import ast, parse
from txndb.sql.parse.tokens import with_strings
from txndb.sql.plan.expr import Call, Col, Expr, IsDistinct, Untyped, walk
from txndb.sql.plan.logical import Logical
from txndb.sql.types.core import REG_OIDS, SqlType, element_of

_SELECT: Final = "SELECT "
DOTTED_NAME: Final = re.compile(rf"(?:{IDENTIFIER}\s*\.\s*)*({IDENTIFIER})")
"""A name as it is written; its last part."""


def written_out(st: BindContext, text: str, bind: Callable[[ast.Expr], object]) -> str:
    """The expression with its dates and times written out; `bind` binds it in `st`."""
    sql = _SELECT + text
    (statement,) = parse(sql)
    assert isinstance(statement, ast.Query) and isinstance(statement.body, ast.Select)
    st.moments = {}
    try:
        bind(statement.body.targets[0].expr)
    except TxndbError as error:
        error.position = 0  # it is in nobody's statement
        raise
    moments, st.moments = st.moments, None
    sql = with_strings(sql, {position: quote_literal(moment) for position, moment in moments.items()})
    return for_all_sessions(st, sql.removeprefix(_SELECT))


def for_all_sessions(st: BindContext, text: str) -> str:
    """The expression with every schema but public; sequences, which are looked up when it runs, with that too."""
    catalog, here = st.catalog, st.info.database_id
    public = Namespace(catalog, here)
    text = Namespace(catalog, here, st.info.path_to_keep(catalog)).expression_for(public, text)
    return public.expression_for(Namespace(catalog, here, ()), text, ("regclass",))


def with_regclass_schemas(st: BindContext, sql: str) -> str:
    """Statements in which no reader's search path chooses what a `regclass` constant means."""
    catalog, here = st.catalog, st.info.database_id
    writer = Namespace(catalog, here, st.info.path_to_keep(catalog))
    return writer.statement_for(Namespace(catalog, here, ()), sql, ("regclass",))


def kept_default(c: DdlContext, column: ColumnDesc) -> ColumnDesc:
    """The column with its default as it is kept."""
    own = c.catalog.by_id(column.sequence_id) if column.sequence_id else None
    if column.default is None or (own is not None and column.default == next_value_text(own.name)):
        return column
    st = c.statement()
    text = written_out(st, column.default, lambda expr: bind_default(st, column, expr))
    return msgspec.structs.replace(column, default=text)


def kept_check(c: DdlContext, table: TableDesc, check: CheckDesc) -> CheckDesc:
    """A CHECK over the table's columns as it is kept."""
    binder = check_binder(c, table)
    text = written_out(binder.st, check.expression, lambda expr: binder.bind_condition(expr, "CHECK"))
    return CheckDesc(check.name, text, no_inherit=check.no_inherit)


def kept_generated(c: DdlContext, table: TableDesc, column: ColumnDesc) -> ColumnDesc:
    """A column with what it is generated from as it is kept."""
    if column.generated is None:
        return column
    binder = check_binder(c, table, "column generation expressions")
    text = written_out(binder.st, column.generated, lambda expr: assign(binder.st, binder.bind(expr), column))
    return msgspec.structs.replace(column, generated=text)


def bind_generated(c: DdlContext, table: TableDesc, column: ColumnDesc, expr: ast.Expr) -> Expr:
    """What a column is generated from, over the table's columns; refused where PostgreSQL does."""
    binder = check_binder(c, table, "column generation expressions")
    value = binder.bind(expr)
    bound = assign(binder.st, value, column)
    for node in walk(coerce(binder.st, value, column_type(column), "a")):
        if isinstance(node, Col):
            used = table.column_at(node.id)
            if used.generated is not None:
                raise sql_error(
                    "42P17",
                    f'cannot use generated column "{used.name}" in column generation expression',
                    detail="A generated column cannot reference another generated column.",
                    position=_place_of(expr, used.name),
                )
        elif _may_change(c, node):
            raise sql_error("42P17", "generation expression is not immutable")
    return bound


def _may_change(c: DdlContext, node: Expr) -> bool:
    """Whether a node's value may depend on the session. A literal's does not if it is of a date or time, which is
    stored written out, or a label, which means one value. The test of a domain changes no value."""
    node = node.equal if isinstance(node, IsDistinct) else node
    if not isinstance(node, Call) or node.volatility == "i" or node.name.startswith("domain"):
        return False
    return not (node.cast and isinstance(node.args[0], Untyped)) or _reads_session(c, node.type)


def _reads_session(c: DdlContext, type_: SqlType, *, is_field: bool = False) -> bool:
    """Whether a stored literal of a type may mean another value in another session."""
    type_ = element_of(type_) or type_
    if type_.oid in REG_OIDS or (is_field and type_.oid in MOMENTS):
        return True
    return any(_reads_session(c, field, is_field=True) for _, field in fields_of(c.catalog, type_))


def bind_index_expression(c: DdlContext, table: TableDesc, expr: ast.Expr, what: str) -> Expr:
    """An expression, or the condition, of an index over the table's columns."""
    binder = check_binder(c, table, what)
    bound = binder.bind_condition(expr, "WHERE") if what == "index predicates" else binder.bind_known(expr)
    for node in walk(fold(bound)):
        if _may_change(c, node):
            raise sql_error("42P17", f"functions in {what.removesuffix('s')} must be marked IMMUTABLE")
    return bound


def _references(node: object) -> Iterator[ast.ColumnRef]:
    if isinstance(node, ast.ColumnRef):
        yield node
    elif isinstance(node, ast.Node):
        for field in node.__struct_fields__:
            yield from _references(getattr(node, field))
    elif isinstance(node, tuple):
        for item in node:
            yield from _references(item)


def _place_of(expr: ast.Expr, column: str) -> int:
    return next((found.pos for found in _references(expr) if found.parts[-1] == column), 0)


def with_renamed_column(table: TableDesc, old: str, new: str) -> TableDesc:
    """The table with a column under another name in all that is kept about it; the column itself is not renamed."""
    return msgspec.structs.replace(
        table,
        statistics=tuple(
            msgspec.structs.replace(one, expression=_renamed(one.expression, old, new))
            for one in table.statistics
        ),
        partition_key=tuple(
            msgspec.structs.replace(
                part,
                expression=_renamed(part.expression, old, new),
                column=new if part.column == old else part.column,
            )
            for part in table.partition_key
        ),
        checks=tuple(
            msgspec.structs.replace(check, expression=_renamed(check.expression, old, new))
            for check in table.checks
        ),
        columns=tuple(
            column if column.generated is None else _regenerated(column, _renamed(column.generated, old, new))
            for column in table.columns
        ),
    )


def _regenerated(column: ColumnDesc, text: str) -> ColumnDesc:
    """The column with another text for what it holds, which names it if it is an index's."""
    return msgspec.structs.replace(column, generated=text, name=f"({text})" if column.hidden else column.name)


def _renamed(text: str, old: str, new: str) -> str:
    sql = _SELECT + text
    (statement,) = parse(sql)
    places = sorted({found.pos for found in _references(statement) if found.parts[-1] == old}, reverse=True)
    for place in places:
        found = DOTTED_NAME.match(sql, place - 1)
        if found is not None:
            sql = sql[: found.start(1)] + quote_identifier(new) + sql[found.end(1) :]
    return sql.removeprefix(_SELECT)


def kept(c: DdlContext, table: TableDesc) -> TableDesc:
    """A new table with all that."""
    columns = tuple(
        column if column.hidden else kept_generated(c, table, kept_default(c, column))
        for column in table.columns
    )
    checks = tuple(kept_check(c, table, check) for check in table.checks)
    return msgspec.structs.replace(table, columns=columns, checks=checks)


def _no_subquery(query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]:
    raise sql_error("0A000", "cannot use subquery in check constraint", position=query.pos)


def check_binder(c: DdlContext, table: TableDesc, clause: str = "check constraints") -> ExprBinder:
    """Binds expressions over the table's columns (ids = positions)."""
    scope = Scope()
    visible = [col for col in table.columns if not col.hidden]
    cols = [Col(column_type(col), col.position, col.name) for col in visible]
    scope.add_table(table.name, [col.name for col in visible], cols)
    return ExprBinder(c.statement(), scope, _no_subquery, clause=clause)


def bind_checks(c: DdlContext, table: TableDesc) -> list[Expr]:
    """The table's CHECK conditions."""
    binder = check_binder(c, table)
    return [binder.bind_condition(parse_expression(check.expression), "CHECK") for check in table.checks]
