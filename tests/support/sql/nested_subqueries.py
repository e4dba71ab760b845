"""Draws queries with nested correlated subqueries, over two tables in one of several layouts."""

COLUMNS = "id int, parent int, v int, t text, PRIMARY KEY (id)"
LAYOUTS = {
    "plain": ["CREATE TABLE {t} (" + COLUMNS + ")", "CREATE INDEX ON {t} (parent, v)"],
    "partitioned": [
        "CREATE TABLE {t} (" + COLUMNS + ") PARTITION BY RANGE (id)",
        "CREATE TABLE {t}_low PARTITION OF {t} FOR VALUES FROM (MINVALUE) TO (20)",
        "CREATE TABLE {t}_high PARTITION OF {t} DEFAULT",
        "CREATE INDEX ON {t} (parent)",
    ],
    "co-located": ["CREATE TABLE {t} (" + COLUMNS + ") TABLESPACE shared", "CREATE INDEX ON {t} (parent)"],
    "sharded": [
        "CREATE TABLE {t} (" + COLUMNS + ")",
        "CREATE INDEX ON {t} (parent, v) WITH (bucket_count = 3)",
    ],
    "reference": [
        "CREATE TABLE {t} (" + COLUMNS + ") TABLESPACE txndb_reference",
        "CREATE INDEX ON {t} (parent)",
    ],
}
ROWS = (
    "INSERT INTO {t} SELECT g, CASE WHEN g > 40 THEN 3 ELSE nullif(g * 7 % 23, 5) END, nullif(g % 7, 6), 't' || g % 4 "
    "FROM generate_series(1, 80) g"
)
TABLES = (
    *"abab",
    "(TABLE b ORDER BY id LIMIT 30)",
    "(SELECT g AS id, g % 5 AS parent, g AS v, 't1' AS t FROM generate_series(1, 9) g)",
)


def schema(layout):
    tables = [sql.format(t=name) for name in "ab" for sql in (*LAYOUTS[layout], ROWS)]
    return ["CREATE TABLESPACE shared WITH (bucket_count = 3)", *tables, "ANALYZE"]


def draw_rows(rng, outer, depth, may_fail):
    """Return a query for the columns `id` and `v` that refers to the aliases `outer`."""
    own = f"r{len(outer)}"
    row = rng.choice(outer)
    key = rng.choice(
        (
            *[f"{own}.parent = {outer[-1]}.id"] * 4,
            f"{own}.id = {outer[-1]}.parent",
            f"{own}.parent IN ({outer[-1]}.id, {row}.v)",
            f"{own}.id BETWEEN {outer[-1]}.id AND {outer[-1]}.id + 2",
            f"{own}.id = ANY (ARRAY[{outer[-1]}.id, {row}.parent])",
            f"{own}.v = {outer[-1]}.id",
            f"{own}.id > {outer[-1]}.id AND {own}.id < 9",
        )
    )
    filters = ("true", "true", f"{own}.v > 2", f"{own}.v >= {row}.v", f"{own}.t <> {row}.t", f"{row}.v < 4")
    failing = f"6 / ({own}.id - 17) < 9"
    join = rng.choice(("", "", "", "JOIN", "LEFT JOIN"))
    joined = join and f"{join} b j ON j.{rng.choice(('id', 'parent'))} = {own}.v AND j.v <> {row}.v"
    value = rng.choice((f"{own}.v", f"{own}.v + {row}.id", f"rank() OVER (ORDER BY {own}.v)"))
    if depth:
        value = f"length({draw_value(rng, [*outer, own], depth - 1, may_fail)}::text)"
    condition = failing if rng.random() < 0.05 and may_fail else rng.choice(filters)
    query = (
        f"SELECT {own}.id, {value} AS v FROM {rng.choice(TABLES)} {own} {joined} WHERE {key} AND {condition}"
    )
    limit = f"LIMIT {rng.choice((0, 1, 2, f'{row}.v'))} OFFSET {rng.choice((0, 0, 1))}"
    return rng.choice(
        (
            *[query] * 3,
            *[f"{query} ORDER BY {rng.choice(('2, 1', '2 DESC, 1 DESC', '1, 2', '1 DESC, 2'))} {limit}"] * 3,
            *[f"SELECT count(*) AS id, count(*) AS v FROM ({query} {limit}) n"] * 2,
            f"SELECT count(*) AS id, 1 AS v FROM ({query} UNION ALL {query} {limit}) u",
            f"SELECT DISTINCT v AS id, v FROM ({query}) d",
            f"SELECT count(*) AS id, v FROM ({query}) g GROUP BY v",
            f"{query} {rng.choice(('UNION ALL', 'UNION', 'EXCEPT'))} SELECT g, g FROM generate_series(1, {row}.v) g",
        )
    )


def draw_value(rng, outer, depth, may_fail):
    rows = f"({draw_rows(rng, outer, depth, may_fail)}) s"
    return rng.choice(
        (
            f"(SELECT json_agg(s ORDER BY id, v) FROM {rows})",
            f"(SELECT count(*) || ' ' || coalesce(sum(DISTINCT v), 0) FROM {rows})",
            f"ARRAY(SELECT v FROM {rows} ORDER BY id, v)",
            f"(EXISTS (SELECT FROM {rows}))",
            f"({outer[-1]}.v IN (SELECT v FROM {rows}))",
            f"(SELECT v FROM {rows} ORDER BY id, v LIMIT {rng.choice((1, 1, 1, 1, 1 + may_fail))})",
            f"(CASE WHEN {outer[-1]}.id < 3 THEN (SELECT {'v' if may_fail else 'max(v)'} FROM {rows}) END)",
        )
    )


def draw_query(rng, *, may_fail=True):
    """Without `may_fail`, no subquery has an error, which two servers need not both evaluate."""
    depth = rng.choice((0, 0, 1, 2))
    if rng.random() < 0.3:
        lateral = (
            f"{rng.choice(('', 'LEFT'))} JOIN LATERAL ({draw_rows(rng, ['r0'], depth, may_fail)}) s ON true"
        )
        return f"SELECT r0.id, s.* FROM a r0 {lateral} WHERE r0.id <= 24 ORDER BY 1, 2, 3"
    return f"SELECT id, {draw_value(rng, ['r0'], depth, may_fail)} FROM a r0 WHERE id <= 24 ORDER BY id"
