"""JSON access and update operators: `-> ->> #> #>> @> <@ ? ?| ?& || - #-`, jsonb_set and related functions.

For json, the result must preserve the text as the user wrote it, so those operators scan the text and return a slice of
it. So does `->` for jsonb, because a part of a canonical text is canonical, and printing it again would cost far more.
The other operators load a jsonb value into Python objects (`text.load`).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import PART_BYTES, check_room, joined, paced
from txndb.sql.types.json.scanning import Container, after_blanks, skip, validate
from txndb.sql.types.json.text import canonical, dump, load, split

_INDEX: Final = re.compile(r"\s*[+-]?[0-9]+\Z", re.ASCII)
_MISSING: Final = object()


# --- parts of JSON, as they were written


def members(text: str) -> Iterator[tuple[str, str]]:
    """Key and text of each value of an object, in the order written."""
    for key, _, start, end in Container(text, after_blanks(text, 0), validate, skip):
        yield key, text[start:end]


def items(text: str) -> Iterator[str]:
    """The text of each element of an array."""
    for _, _, start, end in Container(text, after_blanks(text, 0), validate, skip):
        yield text[start:end]


def opening(text: str) -> str:
    """Return the first non-blank character, which determines the kind of value."""
    return text[after_blanks(text, 0)]


def json_member(text: str, key: str) -> str | None:
    """Implement `-> text` for json and jsonb. If the key is repeated, its last value is returned."""
    if opening(text) != "{":
        return None
    if isinstance(parts := split(text), dict):
        return str(parts[key], "utf-8") if key in parts else None
    return {name: value for name, value in members(text) if name == key}.get(key)


def json_item(text: str, index: int) -> str | None:
    """Implement `json -> int`. A negative index counts from the end."""
    if opening(text) != "[":
        return None
    if isinstance(parts := split(text), list):
        return str(parts[index], "utf-8") if -len(parts) <= index < len(parts) else None
    if index < 0:
        index += array_length(text)
    return next(islice(items(text), index, None), None) if index >= 0 else None


def _flat(items: list[Datum]) -> list[Datum]:
    """Flatten a possibly multidimensional SQL array into a list of its elements."""
    if not any(type(item) is list for item in items):
        return items
    return [inner for item in items for inner in _flat(item)]


def json_path(text: str, path: list[str | None]) -> str | None:
    """Implement `json #> text[]`."""
    found: str | None = text
    for step in _flat(path):
        if found is None or step is None:
            return None
        index = path_index(step) if opening(found) == "[" else None
        found = json_member(found, step) if index is None else json_item(found, index)
    return found


def json_plain(text: str | None) -> str | None:
    """A JSON value as text: a string without its quotes, null as NULL."""
    if text is None or text.strip(" \t\n\r") == "null":
        return None
    if opening(text) != '"':
        return text
    value: str = load(canonical(text))
    return value


def path_index(step: str) -> int | None:
    """Return the array index that a path step denotes, or None if it is not a 32-bit integer."""
    if _INDEX.match(step) and len(step) < 12 and -(2**31) <= int(step) < 2**31:
        return int(step)
    return None


# --- parts of JSONB


def _shown(value: Any) -> str | None:
    return None if value is _MISSING else dump(value)


def _plain(value: Any) -> str | None:
    if value is _MISSING or value is None:
        return None
    return value if type(value) is str else dump(value)


def _member(value: Any, key: str) -> Any:
    return value.get(key, _MISSING) if type(value) is dict else _MISSING


def _item(value: Any, index: int) -> Any:
    return value[index] if type(value) is list and -len(value) <= index < len(value) else _MISSING


def _walk(value: Any, path: Sequence[str | None]) -> Any:
    for step in path:
        if step is None:
            return _MISSING
        if type(value) is list:
            index = path_index(step)
            value = _MISSING if index is None else _item(value, index)
        else:
            value = _member(value, step)
        if value is _MISSING:
            return value
    return value


def _outer_item(text: str, index: int) -> Any:
    """Return an element of a top-level array. As in PostgreSQL, a scalar counts as an array of one element."""
    value = load(text)
    return _item(value if type(value) in (dict, list) else [value], index)


def item(text: str, index: int) -> str | None:
    """Implement `jsonb -> int`."""
    return json_item(text, index) if text[0] in "[{" else _shown(_outer_item(text, index))


def member_text(text: str, key: str) -> str | None:
    """Implement `jsonb ->> text`."""
    return _plain(_member(load(text), key))


def item_text(text: str, index: int) -> str | None:
    """Implement `jsonb ->> int`."""
    return _plain(_outer_item(text, index))


def path(text: str, steps: list[str | None]) -> str | None:
    """Implement `jsonb #> text[]`."""
    return _shown(_walk(load(text), _flat(steps)))


def path_text(text: str, steps: list[str | None]) -> str | None:
    """Implement `jsonb #>> text[]`."""
    return _plain(_walk(load(text), _flat(steps)))


def subscripted(text: str, *steps: str) -> str | None:
    """Implement `jsonb[a][b]…`."""
    return path(text, list(steps))


# --- tests


def contains(a: str, b: str) -> bool:
    """Implement `jsonb @> jsonb`. As a special case, a top-level array contains each of its scalar elements: `[1, 2] @>
    1`.
    """
    whole = load(a)
    part = load(b)
    if type(whole) is list and type(part) not in (list, dict):
        return any(_equal(item, part) for item in paced(whole))
    return _contains(whole, part)


def _equal(a: Any, b: Any) -> bool:
    return a == b and isinstance(a, bool) == isinstance(b, bool)


def _contains(whole: Any, part: Any) -> bool:
    if type(whole) is dict and type(part) is dict:
        return all(key in whole and _contains(whole[key], value) for key, value in paced(part.items()))
    if type(whole) is list and type(part) is list:
        return all(any(_contains(have, wanted) for have in paced(whole)) for wanted in paced(part))
    return type(whole) not in (list, dict) and type(part) not in (list, dict) and _equal(whole, part)


def exists(text: str, key: str) -> bool:
    """Implement `jsonb ? text`: whether `key` is a top-level object key, a top-level array element, or the
    whole value.
    """
    value = load(text)
    return key == value if type(value) is str else type(value) in (dict, list) and key in value


def exists_any(text: str, keys: list[str | None]) -> bool:
    return any(key is not None and exists(text, key) for key in paced(_flat(keys)))


def exists_all(text: str, keys: list[str | None]) -> bool:
    return all(key is None or exists(text, key) for key in paced(_flat(keys)))


# --- changes


def concatenate(a: str, b: str) -> str:
    """jsonb || jsonb: two objects are merged; everything else is put into one array."""
    left = load(a)
    right = load(b)
    if type(left) is dict and type(right) is dict:
        return dump({**left, **right})
    return dump([*(left if type(left) is list else [left]), *(right if type(right) is list else [right])])


def _container(text: str, what: str) -> Any:
    value = load(text)
    if type(value) not in (dict, list):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"cannot {what} scalar")
    return value


def _part(value: Any, where: Any) -> Any:
    return _item(value, where) if type(value) is list else _member(value, where)


def delete_key(text: str, key: str) -> str:
    """Implement `jsonb - text`."""
    return delete_keys(text, [key])


def delete_keys(text: str, keys: list[str | None]) -> str:
    """Implement `jsonb - text[]`."""
    if any(isinstance(key, list) for key in keys):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts")
    value = _container(text, "delete from")
    if type(value) is dict:
        return dump({k: v for k, v in paced(value.items()) if k not in keys})
    return dump([item for item in paced(value) if not (type(item) is str and item in keys)])


def delete_index(text: str, index: int) -> str:
    """Implement `jsonb - int`."""
    value = _container(text, "delete from")
    if type(value) is dict:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot delete from object using integer index")
    if not -len(value) <= index < len(value):
        return text
    at = index % len(value)
    return dump(value[:at] + value[at + 1 :])


Change = Callable[[Any, Any], Any]
"""A function (container, key or index) that returns the modified object or array. It is applied at a path's
last step.
"""


def _step_error(position: int, step: str) -> Exception:
    return sql_error(
        SqlState.INVALID_TEXT_REPRESENTATION,
        f'path element at position {position} is not an integer: "{step}"',
    )


def _changed(value: Any, path: Sequence[str | None], change: Change, position: int = 1) -> Any:
    """Follow `path` into a JSON value, apply `change` at the last step, and return the modified copy.

    `change` receives the innermost object or array, and the last key or index. If an earlier step does not exist,
    nothing changes. `position` is the 1-based number of the current step, for error messages.
    """
    step = path[0]
    rest = path[1:]
    if isinstance(step, list):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts")
    if step is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, f"path element at position {position} is null")
    where: Any = step
    if type(value) is list:
        where = path_index(step)
        if where is None:
            raise _step_error(position, step)
    elif type(value) is not dict:
        return value
    if not rest:
        return change(value, where)
    inner = _part(value, where)
    if inner is _MISSING:
        return value
    made = value.copy()
    made[where] = _changed(inner, rest, change, position + 1)
    return made


def _remove(value: Any, where: Any) -> Any:
    if _part(value, where) is _MISSING:
        return value
    made = value.copy()
    del made[where]
    return made


def delete_path(text: str, path: list[str | None]) -> str:
    """Implement `jsonb #- text[]`."""
    value = _container(text, "delete path in")
    return dump(_changed(value, path, _remove)) if path and value else text


def _setter(new: Any, create: bool) -> Change:
    def put(value: Any, where: Any) -> Any:
        there = _part(value, where)
        if there is _MISSING and not create:
            return value
        if type(value) is dict:
            return {**value, where: new}
        if there is _MISSING:
            return [new, *value] if where < 0 else [*value, new]
        made = value.copy()
        made[where] = new
        return made

    return put


def set_path(text: str, path: list[str | None], new: str, create: bool = True) -> str:
    """Implement `jsonb_set`."""
    value = _container(text, "set path in")
    return dump(_changed(value, path, _setter(load(new), create))) if path and (value or create) else text


def set_path_lax(
    text: str | None,
    path: list[str | None] | None,
    new: str | None,
    create: bool | None = True,
    null: str | None = "use_json_null",
) -> str | None:
    """jsonb_set_lax: the argument `null` chooses how a NULL value is treated."""
    if text is None or path is None or create is None:
        return None
    if new is not None:
        return set_path(text, path, new, create)
    if null == "raise_exception":
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "JSON value must not be null")
    if null == "use_json_null":
        return set_path(text, path, "null", create)
    if null == "delete_key":
        return delete_path(text, path)
    if null == "return_target":
        return text
    raise sql_error(
        SqlState.INVALID_PARAMETER_VALUE,
        'null_value_treatment must be "delete_key", "return_target", "use_json_null", or "raise_exception"',
    )


def insert_path(text: str, path: list[str | None], new: str, after: bool = False) -> str:
    """Implement `jsonb_insert`."""
    value = _container(text, "set path in")
    item = load(new)

    def put(container: Any, where: Any) -> Any:
        if type(container) is dict:
            if where in container:
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE,
                    "cannot replace existing key",
                    hint="Try using the function jsonb_set to replace key value.",
                )
            return {**container, where: item}
        at = where + len(container) if where < 0 else where
        at = min(max(at + after, 0), len(container))
        return [*container[:at], item, *container[at:]]

    return dump(_changed(value, path, put)) if path else text


def assign(text: str | None, new: str | None, *steps: str | None, empty: str = "{}") -> str:
    """Implement `column[a][b]… = value`, creating missing containers along the path. NULL counts as `empty`."""
    if None in steps:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "jsonb subscript in assignment must not be null")
    value = load(empty if text is None else text)
    return dump(_assigned(value, [s for s in steps if s is not None], load(new or "null")))


def _assigned(value: Any, steps: list[str], new: Any, position: int = 1) -> Any:
    if not steps:
        return new
    step, *rest = steps
    index = path_index(step)
    if value is _MISSING:
        value = {} if index is None else []
        if index is not None:
            index = max(index, 0)
    if type(value) is dict:
        return {**value, step: _assigned(value.get(step, _MISSING), rest, new, position + 1)}
    if type(value) is not list:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot replace existing key")
    if index is None:
        raise _step_error(position, step)
    if index < -len(value):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"path element at position {position} is out of range: {index}"
        )
    check_room(16 * index)
    made = [*value, *([None] * (index - len(value) + 1))]
    made[index] = _assigned(made[index] if index < len(value) else _MISSING, rest, new, position + 1)
    return made


def strip_nulls(text: str, in_arrays: bool = False) -> str:
    """jsonb_strip_nulls: objects lose their fields that are null, and with `in_arrays` so do arrays."""
    return dump(_without_nulls(load(text), in_arrays))


def _without_nulls(value: Any, in_arrays: bool) -> Any:
    if type(value) is dict:
        return {
            key: _without_nulls(inner, in_arrays) for key, inner in paced(value.items()) if inner is not None
        }
    if type(value) is not list:
        return value
    kept = (inner for inner in paced(value, 3 * PART_BYTES) if inner is not None or not in_arrays)
    return [_without_nulls(inner, in_arrays) for inner in kept]


def strip_json_nulls(text: str, in_arrays: bool = False) -> str:
    """Implement json_strip_nulls. The result has no white space between tokens."""
    kind = opening(text)
    if kind == "{":
        kept = ((key, value) for key, value in members(text) if value != "null")
        return (
            "{"
            + joined(",", (f"{dump(key)}:{strip_json_nulls(value, in_arrays)}" for key, value in kept))
            + "}"
        )
    if kind == "[":
        kept_items = (item for item in items(text) if item != "null" or not in_arrays)
        return "[" + joined(",", (strip_json_nulls(item, in_arrays) for item in kept_items)) + "]"
    return text.strip(" \t\n\r")


_KINDS: Final = {"{": "object", "[": "array", '"': "string", "t": "boolean", "f": "boolean", "n": "null"}


def type_name(text: str) -> str:
    """Implement `json_typeof` and `jsonb_typeof`."""
    return _KINDS.get(opening(text), "number")


def array_length(text: str) -> int:
    """Implement `json_array_length` and `jsonb_array_length`."""
    must_be("[", text, "get array length of")
    return sum(1 for _ in items(text))


def must_be(kind: str, text: str, what: str) -> None:
    """Raise 22023 unless the value is of the expected kind: `[` for an array, or `{` for an object."""
    found = opening(text)
    if found != kind:
        other = {"{": "a non-array", "[": "an array"}.get(found, "a scalar")
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"cannot {what} {other}")
