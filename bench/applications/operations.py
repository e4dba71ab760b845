"""The operations of `operations.toml`, their random values, and those that need more than a list of statements."""

from __future__ import annotations

import hashlib
import json
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import psycopg
from psycopg.rows import TupleRow
from psycopg.types.numeric import Int4

from bench.applications import everyday

ROWS = 2000
KEYS = 10**9
DIMENSIONS = 128
EVERYDAY_CALLS = 5
"""How many of the short statements make one timed call."""

Connection = psycopg.Connection[TupleRow]
Values = dict[str, Any]
Answer = object


@dataclass(frozen=True)
class Operation:
    """Something to time, at one size."""

    name: str
    size: int
    run: Callable[[Connection, Values], Answer]
    before: Sequence[str] = ()
    check: str = ""
    calls: int = 3
    """The number of calls in one round."""


def draw_vector(rng: Random) -> str:
    center = Random(rng.randrange(20))
    return "[" + ",".join(f"{center.gauss(0, 1) + rng.gauss(0, 0.5):.4f}" for _ in range(DIMENSIONS)) + "]"


def draw_values(rng: Random, size: int) -> Values:
    """Return the values of one call. `ids` are existing keys, and `new` are keys that no table has yet."""
    first = rng.randint(1, max(1, ROWS - size))
    word = hashlib.md5(f"{size} {rng.randrange(max(1, ROWS // size))}".encode()).hexdigest()[:8]
    ids = sorted(rng.sample(range(1, ROWS + 1), min(size, ROWS)))
    new_keys = rng.sample(range(1, KEYS, 2), size)
    imports = [
        {"id": key, "owner": owner, "title": "posted", "amount": 1}
        for key, owner in zip(new_keys, ids, strict=False)
    ]
    return {
        "n": Int4(size),
        "first": Int4(first),
        "last": Int4(first + size - 1),
        "ids": list(map(Int4, ids)),
        "new": list(map(Int4, new_keys)),
        "key": Int4(rng.randrange(1, KEYS, 2)),
        "word": word.translate(str.maketrans("0123456789", "ghijklmnop")),
        "claims": json.dumps({"sub": str(rng.randint(1, ROWS)), "role": "member"}),
        "json": json.dumps(imports),
        "vector": draw_vector(rng),
        "seed": rng.random(),
    }


def ask(connection: Connection, statement: str, values: Any = None, *, prepare: bool = True) -> Answer:
    """Run a statement, and return its tag and its rows as they were sent."""
    result = connection.execute(statement, values, prepare=prepare).pgresult
    fields = range(result.nfields)
    return result.command_status, [
        [result.get_value(row, at) for at in fields] for row in range(result.ntuples)
    ]


def _run_statements(statements: Sequence[str], connection: Connection, values: Values) -> Answer:
    return [ask(connection, statement, values) for statement in statements]


def _run_for_each(statement: str, names: Sequence[str], connection: Connection, values: Values) -> Answer:
    rows = list(zip(*(values[name] for name in names), strict=True))
    with connection.transaction(), connection.cursor() as cursor:
        cursor.executemany(statement, rows, returning="RETURNING" in statement)
        return cursor.rowcount


def _run_unprepared(draw: everyday.Operation, connection: Connection, values: Values) -> Answer:
    rng = Random(values["seed"])
    statements = [statement for _ in range(EVERYDAY_CALLS) for statement in draw(rng)]
    cursors = [connection.execute(text, parameters, prepare=False) for text, parameters in statements]
    return [sorted(cursor) for cursor in cursors if cursor.description]


def mixed_pipeline(connection: Connection, values: Values) -> None:
    with connection.pipeline(), connection.transaction():
        for key, new_key in zip(values["ids"], values["new"], strict=True):
            connection.execute("SELECT name FROM users WHERE id = %s", [key], prepare=True)
            connection.execute("UPDATE stock SET amount = amount - 1 WHERE id = %s", [key], prepare=True)
            connection.execute(
                "INSERT INTO imports VALUES (%s, %s, 'piped', 1)", [new_key, key], prepare=True
            )


def vector_insert(connection: Connection, values: Values) -> Answer:
    rng = Random(values["seed"])
    parameters = [value for key in values["new"] for value in (Int4(ROWS + key), draw_vector(rng))]
    return ask(
        connection, "INSERT INTO embeddings VALUES " + ", ".join(["(%s, %s)"] * values["n"]), parameters
    )


def connect(connection: Connection, values: Values) -> None:
    for key in values["ids"]:
        with psycopg.connect(connection.info.dsn, autocommit=True) as new:
            ask(new, "SELECT name FROM users WHERE id = %s", [key], prepare=False)


def temporary_table(connection: Connection, values: Values) -> Answer:
    send = partial(ask, connection, prepare=False)
    with connection.transaction():
        send("CREATE TEMPORARY TABLE staged (id int PRIMARY KEY, amount int) ON COMMIT DROP")
        send("INSERT INTO staged SELECT id, 1 FROM unnest(%(ids)s) id", values)
        return send("SELECT sum(s.amount * p.score) FROM staged s JOIN posts p USING (id)")


def refresh_concurrently(connection: Connection, values: Values) -> Answer:
    return ask(connection, f"REFRESH MATERIALIZED VIEW CONCURRENTLY totals_{values['n']:d}", prepare=False)


def database_from_template(connection: Connection, values: Values) -> None:
    ask(connection, f"CREATE DATABASE copied TEMPLATE with_{values['n']:d}_tables", prepare=False)
    ask(connection, "DROP DATABASE copied", prepare=False)


def django_bulk_update(connection: Connection, values: Values) -> Answer:
    cases = " ".join(["WHEN (shoppers.id = %s) THEN %s"] * values["n"])
    keys = ", ".join(["%s"] * values["n"])
    pairs = [value for pair in zip(values["ids"], values["new"], strict=True) for value in pair]
    statement = (
        f"UPDATE shoppers SET orders_count = (CASE {cases} ELSE NULL END)::integer WHERE id IN ({keys})"
    )
    return ask(connection, statement, pairs + values["ids"])


def sqlalchemy_select_in_composite(connection: Connection, values: Values) -> Answer:
    keys = [value for post in values["ids"] for value in (post, Int4(1 + (post + 17) % 50))]
    pairs = ", ".join(["(%s, %s)"] * values["n"])
    return ask(connection, f"SELECT * FROM post_labels WHERE (post, label) IN ({pairs}) ORDER BY 1", keys)


_FUNCTIONS = {
    function.__name__: function
    for function in (
        mixed_pipeline,
        vector_insert,
        connect,
        temporary_table,
        refresh_concurrently,
        database_from_template,
        django_bulk_update,
        sqlalchemy_select_in_composite,
    )
}


def prepared_operations() -> list[Operation]:
    """Return each operation of the file at its two sizes."""
    operations = []
    for name, entry in tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8")).items():
        if "each" in entry:
            run = partial(_run_for_each, entry["run"], entry["each"])
        elif "run" in entry:
            run = partial(_run_statements, [entry["run"]] if isinstance(entry["run"], str) else entry["run"])
        else:
            run = _FUNCTIONS[name]
        operations += [
            Operation(
                name, entry["size"] * scale, run, entry.get("before", ()), entry.get("check", ""), calls
            )
            for scale, calls in ((1, 9), (10, 3))
        ]
    return operations


def unprepared_operations() -> list[Operation]:
    return [
        Operation(name, EVERYDAY_CALLS, partial(_run_unprepared, draw), calls=4)
        for name, draw in everyday.OPERATIONS.items()
    ]
