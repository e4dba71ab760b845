"""Parsing of PL/pgSQL's DECLARE section and cursor statements."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import TypeOfColumn
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.reader import TokenStream, first_target

_REFCURSOR: Final = ast.TypeName(("pg_catalog", "refcursor"))


def read_declarations(r: TokenStream, label: str) -> tuple[int, ...]:
    """Parse a DECLARE section up to BEGIN, and return the indexes of its variables in `r.variables`."""
    slots: list[int] = []
    names: set[str] = set()
    while r.word() != "begin":
        if r.take("declare"):
            continue
        name = r.name()
        if name in names:
            raise r.error(f'duplicate declaration of "{name}"', ahead=-1)
        names.add(name)
        if r.take("alias"):
            r.expect("for")
            other = r.dotted_name()
            if other not in r.slots:
                raise r.error(f'variable "{".".join(other)}" does not exist', SqlState.UNDEFINED_OBJECT, -1)
            r.slots[name,] = r.slots[label, name] = r.slots[other]
        else:
            read = _bound_cursor if r.word() in ("no", "scroll", "cursor") else _variable
            slots.append(r.declare(read(r, name), label))
        r.expect(";")
    return tuple(slots)


def _variable(r: TokenStream, name: str) -> pl.Variable:
    constant = bool(r.take("constant"))
    made = _typed_variable(r, name)
    position = r.token().start + 1
    collation = ast.Name(r.dotted_name(), pos=position) if r.take("collate") else None
    if not_null := bool(r.take("not")):
        r.expect("null")
    default = r.expression(";") if r.take(":=", "=", "default") else None
    if not_null and default is None:
        raise r.error(
            f'variable "{name}" must have a default value, since it\'s declared NOT NULL',
            SqlState.NULL_VALUE_NOT_ALLOWED,
            -2,
        )
    return replace(made, constant=constant, not_null=not_null, default=default, collation=collation)


def _typed_variable(r: TokenStream, name: str) -> pl.Variable:
    first = r.at
    position = r.token().start + 1
    parts = r.dotted_name()
    if r.take("%"):
        if r.take("rowtype"):
            return pl.Variable(name, TypeOfColumn((*parts, ""), pos=position), is_array=_array_marks(r))
        r.expect("type")
        like, parts = r.find(parts) or (None, parts)
        return pl.Variable(name, TypeOfColumn(parts, pos=position), like, is_array=_array_marks(r))
    r.skip_to(";", ":=", "=", "default", "not", "collate", ",", ")")
    cast = first_target(r.parse_sql(first, "SELECT NULL::", r.text_from(first) + " AS x"))
    if not isinstance(cast, ast.Cast):
        raise r.error(ahead=first - r.at)
    return pl.Variable(name, replace(cast.type, pos=position))


def _array_marks(r: TokenStream) -> bool:
    """Consume the ARRAY or the brackets after %TYPE or %ROWTYPE, and return whether there are any."""
    is_array = bool(r.take("array"))
    while r.take("["):
        is_array = True
        if r.word() != "]":
            r.value("INTEGER")
        r.expect("]")
    return is_array


def _scroll(r: TokenStream) -> bool:
    refused = r.take("no")
    r.take("scroll")
    return not refused


def _bound_cursor(r: TokenStream, name: str) -> pl.Variable:
    scroll = _scroll(r)
    r.expect("cursor")
    parameters: tuple[int, ...] = ()
    with r.scope():
        if r.take("("):
            parameters = r.read_list(lambda: r.declare(_typed_variable(r, r.name()), name))
            r.expect(")")
        if not r.take("for", "is"):
            raise r.error()
        return pl.Variable(name, _REFCURSOR, query=r.statement(";"), parameters=parameters, scroll=scroll)


def read_query(r: TokenStream, end: str) -> pl.Sql | pl.Dynamic:
    """Parse a query, or EXECUTE of a query string."""
    if not r.take("execute"):
        return r.statement(end)
    text = r.expression(end, "using")
    return pl.Dynamic(text, r.read_list(lambda: r.expression(end, ",")) if r.take("using") else ())


def read_open(r: TokenStream) -> pl.Open:
    """Parse a cursor's name, followed by its arguments if it was declared with a query, or else by `FOR query`.

    This is the syntax after OPEN, and after the IN of a FOR loop over a cursor.
    """
    slot, _ = r.variable(assigned=False)
    cursor = r.variables[slot]
    if cursor.query is None:
        scroll = _scroll(r)
        r.expect("for")
        return pl.Open(slot, read_query(r, ";"), scroll)
    if bool(cursor.parameters) != (r.word() == "("):
        raise r.error(f'cursor "{cursor.name}" has {"" if cursor.parameters else "no "}arguments')
    by_name = {r.variables[parameter].name: parameter for parameter in cursor.parameters}
    given: dict[int, pl.Sql] = {}
    for parameter in cursor.parameters:
        r.expect("," if given else "(")
        named = r.word(1) in (":=", "=>")
        which = by_name.get(r.token().value) if named else parameter
        if which is None or which in given:
            raise r.error(f'cursor "{cursor.name}" has no such argument, or it is given twice')
        r.at += 2 * named
        given[which] = r.expression(",", ")")
    if given:
        r.expect(")")
    return pl.Open(slot, cursor.query, cursor.scroll, tuple(given.items()))


def read_fetch(r: TokenStream) -> pl.Fetch:
    """Parse a FETCH or MOVE statement, whose first word has been consumed."""
    moves = r.word(-1) == "move"
    direction = r.take("next", "prior", "first", "last", "absolute", "relative", "forward", "backward")
    count: pl.Sql | int | None = 1
    if r.take("all"):
        count = None
    elif r.word() not in ("from", "in") and r.word(1) not in ("into", ";"):
        count = r.expression("from", "in")
    r.take("from", "in")
    slot, _ = r.variable(assigned=False)
    if not moves:
        r.expect("into")
        if count != 1 and direction not in ("absolute", "relative"):
            raise r.error("FETCH statement cannot return multiple rows", SqlState.FEATURE_NOT_SUPPORTED)
    return pl.Fetch(slot, direction.upper() or "FORWARD", count, () if moves else r.read_list(r.place))


def read_close(r: TokenStream) -> pl.Close:
    """Parse a CLOSE statement, whose first word has been consumed."""
    return pl.Close(r.variable(assigned=False)[0])
