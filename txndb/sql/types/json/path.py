"""The functions that evaluate a SQL/JSON path: `jsonb_path_query`, `@?` and their relatives.

Only the variants whose names end in `_tz` pass a context.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import paced
from txndb.sql.types.context import EvalContext
from txndb.sql.types.corrections import UNCORRECTED
from txndb.sql.types.json.pathcode import collect, compile_path, is_data_error
from txndb.sql.types.json.pathitems import Run
from txndb.sql.types.json.pathtimes import PathDateTime
from txndb.sql.types.json.text import dump, load


def _run(
    value: str,
    path: str,
    variables: str = "{}",
    silent: bool = False,
    *,
    ctx: EvalContext | None,
    reads_zone_names: bool,
    only_any: bool = False,
) -> tuple[list[Any], bool]:
    """Return the items of a path, and whether the evaluation stopped at an error that `silent` suppressed.

    `only_any` means that the caller only asks whether an item exists, so lax mode stops at the first one.
    """
    items, witnesses = compile_path(path, UNCORRECTED.get())
    root = load(value)
    values = load(variables)
    if type(values) is not dict:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, '"vars" argument is not an object')
    collected: list[Any] = []
    try:
        collect(
            (witnesses if only_any else items)(Run(root, values, ctx, reads_zone_names), root, 0), collected
        )
    except SqlError as error:
        if silent and is_data_error(error):
            return collected, True
        raise
    return collected, False


def items_of(
    root: Any,
    path: str,
    variables: dict[str, Any],
    ctx: EvalContext,
    *,
    reads_zone_names: bool,
    only_any: bool = False,
) -> list[Any]:
    """Evaluate a JSON path over loaded values for SQL/JSON. With `only_any`, lax mode stops at the first item."""
    items, witnesses = compile_path(path, UNCORRECTED.get())
    return collect(
        (witnesses if only_any else items)(Run(root, variables, ctx, reads_zone_names), root, 0), []
    )


def as_json(item: Any) -> Any:
    """Convert an item that is a date or a time to a string."""
    return str(item) if type(item) is PathDateTime else item


def query_array(*args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False) -> str:
    """Implement `jsonb_path_query_array`."""
    items, _ = _run(*args, ctx=ctx, reads_zone_names=reads_zone_names)
    return dump(list(map(as_json, paced(items))))


def query_first(*args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False) -> str | None:
    """Implement `jsonb_path_query_first`."""
    items, _ = _run(*args, ctx=ctx, reads_zone_names=reads_zone_names)
    return dump(as_json(items[0])) if items else None


def query_rows(
    *args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False
) -> Iterator[tuple[str]]:
    """Implement `jsonb_path_query`."""
    items, _ = _run(*args, ctx=ctx, reads_zone_names=reads_zone_names)
    return ((dump(as_json(item)),) for item in items)


def exists(*args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False) -> bool | None:
    """Implement `jsonb_path_exists` and `@?`."""
    found, failed = _run(*args, ctx=ctx, reads_zone_names=reads_zone_names, only_any=True)
    return None if failed else bool(found)


def match(
    value: str,
    path: str,
    variables: str = "{}",
    silent: bool = False,
    *,
    ctx: EvalContext | None = None,
    reads_zone_names: bool = False,
) -> bool | None:
    """Implement `jsonb_path_match` and `@@`."""
    found, _ = _run(value, path, variables, silent, ctx=ctx, reads_zone_names=reads_zone_names)
    only: object = found[0] if len(found) == 1 else found
    if only is None or isinstance(only, bool):
        return only
    if silent:
        return None
    raise sql_error(SqlState.SINGLETON_SQL_JSON_ITEM_REQUIRED, "single boolean result is expected")


def zoned(function: Callable[..., Datum]) -> Callable[..., Datum]:
    """Return the `_tz` variant of a path function, such as `jsonb_path_query_tz`.

    It takes an `EvalContext` first, which supplies the session's time zone for comparisons of dates and times.
    """
    return lambda ctx, *args: function(*args, ctx=ctx)
