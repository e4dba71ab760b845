"""Translates GROUP BY. If a group's rows may be in several tasks, their partial aggregates are merged."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from txndb.sql.columnar.aggregates import Accumulate
from txndb.sql.columnar.exchanges import Exchanges
from txndb.sql.columnar.relations import Division, Relation, SqlWriter, hash_key, key_of, renamed_keys
from txndb.sql.columnar.values import Value

Calls = Callable[[Callable[[bool], Accumulate]], dict[int, Value]]
"""Translates the aggregates, and returns them by column id. It is given a function that takes a DISTINCT flag and
returns the `Accumulate` to use.
"""


def grouped(
    writer: SqlWriter,
    exchanges: Exchanges,
    rows: Relation,
    keys: dict[int, Value],
    calls: Calls,
    group_count: float,
) -> Relation:
    """Group rows by `keys`. The duplicates of an aggregate with DISTINCT must be in one task already."""
    inputs, groups, merged = (writer.select_list() for _ in range(3))
    is_partial = not rows.is_together_by([key_of(key) for key in keys.values()])

    def define(sql: str, merge: str) -> str:
        return merged.define(f"{merge}({groups.define(sql)})") if is_partial else groups.define(sql)

    def accumulate(is_distinct: bool) -> Accumulate:
        return lambda function, argument: define(
            f"{function}({'DISTINCT ' * is_distinct}{inputs.define(argument)})",
            "sum" if function == "count" else function,
        )

    values = calls(accumulate)
    any_one = accumulate(False)
    names = [inputs.define(key.key) for key in keys.values()]
    for (column, key), name in zip(keys.items(), names, strict=True):
        sql = define(name, "") if key.key == key.sql else any_one("min", key.sql)
        values[column] = key._replace(
            sql=sql, display_scale=key.display_scale and any_one("min", key.display_scale)
        )
    if not groups.names:
        any_one("count", "1")
    partial_names = [groups.define(name) for name in names]
    below = f"(SELECT {inputs} FROM {rows.from_where})"
    text = f"SELECT {groups} FROM {below}{_group_by(names)}"
    if not is_partial:
        division = rows.division and rows.division.renamed(renamed_keys(keys, values))
        return Relation(f"({text})", values, division=division)
    size = Relation("", values, estimated_rows=min(rows.estimated_rows, group_count * exchanges.task_count))
    if keys and not exchanges.is_small(size):
        hashed = [hash_key(name, key.type) for name, key in zip(partial_names, keys.values(), strict=True)]
        source = exchanges.shuffle(f"({text})", "*", hashed)
        division = Division(tuple(frozenset([key_of(values[column])]) for column in keys))
    else:
        source = exchanges.store(text)
        division = None
    return Relation(f"(SELECT {merged} FROM {source}{_group_by(partial_names)})", values, division=division)


def _group_by(names: Sequence[str]) -> str:
    return f" GROUP BY {', '.join(names)}" if names else ""
