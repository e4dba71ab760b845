"""Binds `base[i]` and `base[l:u]` on arrays, JSONB, hstore and points, and assignments to them.

Consecutive brackets form one access: `a[1][2]` is an element of a two-dimensional array, and `a[1]` of that array is
NULL. Next to a slice, a single subscript `n` means `1:n`. Parentheses end an access: `(a[2:3])[1]` is an element of the
slice.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.coerce import coerce, type_display
from txndb.sql.binder.scalar.fields import field_at, place_of_field, with_field
from txndb.sql.binder.scope import BindsExprs
from txndb.sql.catalog.rowtypes import fields_of
from txndb.sql.functions import arrays, hstore
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Const, Expr, Subscript
from txndb.sql.types import points
from txndb.sql.types.casts import Coercion, vector_to_array
from txndb.sql.types.core import (
    CHAR_INTERNAL,
    FLOAT8,
    HSTORE,
    INT4,
    JSONB,
    NAME,
    POINT,
    TEXT,
    SqlType,
    array_of,
    element_of,
)
from txndb.sql.types.json import access
from txndb.sql.types.nested.records import class_of
from txndb.sql.types.representations import ValueKind

Place = ast.Subscript | ast.Slice


def _places(node: ast.Expr) -> tuple[ast.Expr, list[Place]]:
    """Return the subscripted expression, and its subscripts from left to right."""
    found: list[Place] = []
    while isinstance(node, ast.Subscript | ast.Slice) and not (found and node.enclosed):
        found.append(node)
        node = node.base
    return node, found[::-1]


def _index(binder: BindsExprs, node: ast.Expr) -> Expr:
    bound = binder.bind(node)
    try:
        return coerce(binder.st, bound, INT4, Coercion.ASSIGNMENT, position=node.pos)
    except SqlError as error:
        if error.code != SqlState.DATATYPE_MISMATCH:
            raise
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, "array subscript must have type integer", position=node.pos
        ) from None


def _sliced(binder: BindsExprs, places: list[Place]) -> tuple[arrays.Pattern, list[Expr]]:
    """Bind the bounds of an array slice such as `a[1:2][:3]`.

    Return whether each dimension has a lower and an upper bound, and the expressions of the bounds that are present.
    """
    pattern = []
    given = []
    for place in places:
        if isinstance(place, ast.Subscript):
            pattern.append((True, True))
            given += [Const(INT4, 1), _index(binder, place.index)]
            continue
        pattern.append((place.lower is not None, place.upper is not None))
        given += [_index(binder, bound) for bound in (place.lower, place.upper) if bound is not None]
    return tuple(pattern), given


def _keys(binder: BindsExprs, places: list[Place]) -> list[Expr]:
    """Bind the subscripts of a JSONB value as a path of keys and array indexes."""
    keys = []
    for place in places:
        if isinstance(place, ast.Slice):
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, "jsonb subscript does not support slices", position=place.pos
            )
        bound = binder.bind(place.index)
        if bound.type.category not in "SXN":
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f"subscript type {type_display(bound.type)} is not supported",
                hint="jsonb subscript must be coercible to either integer or text.",
                position=place.index.pos,
            )
        keys.append(bound)
    return keys


def _as_text(binder: BindsExprs, keys: list[Expr]) -> list[Expr]:
    return [coerce(binder.st, key, TEXT, Coercion.EXPLICIT) for key in keys]


def _hstore_key(binder: BindsExprs, places: list[Place]) -> Expr:
    place = places[0]
    if len(places) > 1 or isinstance(place, ast.Slice):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "hstore allows only one subscript", position=place.pos
        )
    return coerce(binder.st, binder.bind(place.index), TEXT, Coercion.ASSIGNMENT, position=place.index.pos)


def _point_index(binder: BindsExprs, places: list[Place]) -> Expr:
    place = places[0]
    if isinstance(place, ast.Slice):
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "slices of fixed-length arrays not implemented")
    return _index(binder, place.index) if len(places) == 1 else Const(INT4, None)


def _call(
    type_: SqlType, name: str, args: list[Expr], fn: Callable[..., Datum], *, strict: bool = True
) -> Call:
    return Call(type_, name, tuple(args), fn, None, strict)


def bind_access(binder: BindsExprs, node: Place, base: Expr | None = None) -> Expr:
    """Bind a read of an array element, a slice or a part of a JSONB value."""
    inner, places = _places(node)
    base = base or binder.bind(inner)
    if base.type.oid == JSONB.oid:
        path = _as_text(binder, _keys(binder, places))
        return _call(JSONB, "jsonb_subscript", [base, *path], access.subscripted)
    if base.type.oid == HSTORE.oid:
        return _call(TEXT, "hstore_subscript", [base, _hstore_key(binder, places)], hstore.fetch)
    if base.type.oid == NAME.oid and isinstance(node, ast.Subscript) and len(places) == 1:
        return _call(CHAR_INTERNAL, "name_byte", [base, _index(binder, node.index)], _byte_of_name)
    if base.type.oid == POINT.oid:
        return _call(FLOAT8, "point_subscript", [base, _point_index(binder, places)], points.coordinate)
    element = element_of(base.type)
    if element is None:
        raise _no_subscripts(base.type, inner.pos or node.pos)
    if any(isinstance(place, ast.Slice) for place in places):
        pattern, given = _sliced(binder, places)
        if base.type.is_vector:
            base = _call(array_of(element), "vector_to_array", [base], vector_to_array)
        return _call(base.type, "array_slice", [base, *given], arrays.slicer(pattern))
    indexes = [_index(binder, place.index) for place in places if isinstance(place, ast.Subscript)]
    if len(indexes) == 1:
        return Subscript(element, base, indexes[0], 0 if base.type.is_vector else 1)
    return _call(element, "array_element", [base, *indexes], arrays.element)


def _byte_of_name(name: str, at: int) -> str | None:
    """Return byte `at`, counted from 0, of a `name` value: "" past the end of its text, and NULL out of range.

    pg_dump needs this, because it detects array types with `typname[0] = '_'`.
    """
    return name.encode()[at : at + 1].decode("latin-1") if 0 <= at < NAME.length else None


def _no_subscripts(type_: SqlType, position: int) -> Exception:
    return sql_error(
        SqlState.DATATYPE_MISMATCH,
        f"cannot subscript type {type_display(type_)} because it does not support subscripting",
        position=position,
    )


def bind_assignment(
    binder: BindsExprs,
    target: ast.Expr,
    column: SqlType,
    old: Expr,
    value: Callable[[SqlType], Expr],
) -> Expr:
    """Return a column's new value after an assignment such as `SET a[1] = x`, given its `old` value.

    `value(type)` returns the assigned expression, coerced to that type.
    """
    _, places = _places(target)
    if column.oid == JSONB.oid:
        new = value(JSONB)
        keys = _keys(binder, places)
        assign = partial(access.assign, empty="[]" if keys[0].type.category == "N" else "{}")
        args = [old, new, *_as_text(binder, keys)]
        return _call(column, "jsonb_subscript_assign", args, assign, strict=False)
    if column.oid == HSTORE.oid:
        args = [old, value(TEXT), _hstore_key(binder, places)]
        return _call(column, "hstore_subscript_assign", args, hstore.assign, strict=False)
    if column.oid == POINT.oid:
        args = [old, value(FLOAT8), _point_index(binder, places)]
        return _call(column, "point_subscript_assign", args, points.with_coordinate, strict=False)
    element = element_of(column)
    if element is None:
        raise _no_subscripts(column, target.pos)
    if any(isinstance(place, ast.Slice) for place in places):
        pattern, given = _sliced(binder, places)
        fn = arrays.slice_setter(pattern)
        return _call(column, "array_slice_assign", [old, value(column), *given], fn, strict=False)
    indexes = [_index(binder, place.index) for place in places if isinstance(place, ast.Subscript)]
    return _call(
        column, "array_element_assign", [old, value(element), *indexes], arrays.set_element, strict=False
    )


def root_of(target: ast.Expr) -> ast.Expr:
    """Return the expression at the root of a chain of subscripts and field selections."""
    while isinstance(target, ast.Subscript | ast.Slice | ast.FieldSelect):
        target = target.base
    return target


def with_part(binder: BindsExprs, target: ast.Expr, old: Expr, value: Callable[[SqlType], Expr]) -> Expr:
    """Return the value of `old` after an assignment to `target`, an element or field of it at any depth."""
    steps: list[Place | ast.FieldSelect] = []
    while isinstance(target, ast.Subscript | ast.Slice | ast.FieldSelect):
        steps.insert(0, target)
        target = target.base if isinstance(target, ast.FieldSelect) else _places(target)[0]

    def changed(whole: Expr, depth: int) -> Expr:
        step = steps[depth]
        last = depth == len(steps) - 1
        if not isinstance(step, ast.FieldSelect):
            part = value if last else lambda _: changed(bind_access(binder, step, whole), depth + 1)
            return bind_assignment(binder, step, whole.type, whole, part)
        if whole.type.kind != ValueKind.RECORD:
            message = (
                f'cannot assign to field "{step.field}" because type {whole.type} is not a composite type'
            )
            raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=step.pos)
        if resolver := binder.st.resolving(step):
            resolver.row_types[step.pos] = whole.type
        at, type_ = place_of_field(binder.st, whole.type, step.field, step.pos)
        field = value(type_) if last else changed(field_at(whole, at, type_), depth + 1)
        fn = partial(with_field, class_of(fields_of(binder.st.catalog, whole.type)), at)
        return _call(whole.type, f"field_assign {at}", [whole, field], fn, strict=False)

    return changed(old, 0)
