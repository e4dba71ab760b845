"""Generates scripts in which a snapshot first touches a table after another session has changed its schema (rule S3).

The session "b" changes rows and runs DDL. The others take a snapshot on another table, and reach `items` later: in a
query, or in a stable function that a cursor, a paused statement or a trigger calls.
"""

from __future__ import annotations

import itertools
from random import Random
from typing import Final

from tests.fuzz.concurrent.script import CONTROL, READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE, Script, Step

_COLUMNS: Final = "(k int PRIMARY KEY, u int, v int)"
_ITEMS: Final = (
    (f"CREATE TABLE items {_COLUMNS}",),
    (f"CREATE TABLE items {_COLUMNS}",),
    (
        f"CREATE TABLE items {_COLUMNS} PARTITION BY LIST (k)",
        "CREATE TABLE some_items PARTITION OF items FOR VALUES IN (1, 3)",
        "CREATE TABLE other_items PARTITION OF items DEFAULT",
    ),
)
_QUERIES: Final = (
    "SELECT count(*) FROM items WHERE v = 1",
    "SELECT min(v) FROM items",
    "SELECT sum(k) FROM items WHERE u >= 2",
    "SELECT count(*) FROM items WHERE u + v > 0",
    "SELECT count(*) FROM items WHERE v <> 1",
    "SELECT sum(length(v::text)) FROM items",
    "SELECT count(v) FROM items",
    "SELECT count(*) FROM details WHERE k NOT IN (SELECT v FROM items)",
)
_FILL: Final = "UPDATE items SET v = k + 10"
# PostgreSQL shows an older snapshot no rows after TRUNCATE or a change of type, so those cannot be compared.
_CHANGES: Final = (
    ("CREATE INDEX ON items (v)",),
    ("CREATE INDEX CONCURRENTLY ON {leaf} (u)",),
    ("CREATE INDEX ON items ((u + v))",),
    ("REINDEX TABLE {leaf}",),
    (_FILL, "ALTER TABLE {leaf} ADD UNIQUE (v)"),
    (_FILL, "ALTER TABLE {leaf} ADD EXCLUDE (v WITH =)"),
    (_FILL, "ALTER TABLE items ALTER v SET NOT NULL"),
    ("DELETE FROM items WHERE v IS NULL", "ALTER TABLE items ALTER v SET NOT NULL"),
    (_FILL, "ALTER TABLE items ADD CHECK (v > 10)"),
    (_FILL, "ALTER TABLE {leaf} SET TABLESPACE late"),
    ("ALTER TABLE items ADD w int DEFAULT 1",),
)
_STABLE: Final = "STABLE LANGUAGE plpgsql SET enable_seqscan = off"
_PAUSED: Final = "CASE WHEN pg_advisory_xact_lock_shared({lock} + 0 * k)::text = '' THEN {value} END"


def generate_late_reads(rng: Random) -> Script:
    return _Generator(rng).script()


class _Generator:
    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._numbers = itertools.count(1)
        self._queries = rng.sample(_QUERIES, 3)

    def script(self) -> Script:
        rng = self._rng
        items = rng.choice(_ITEMS)
        leaf = "items" if len(items) == 1 else "some_items"
        changes = [
            Step("b", next(self._numbers), sql.format(leaf=leaf))
            for change in rng.sample(_CHANGES, rng.randint(1, 3))
            for sql in change
        ]
        first_steps, last_steps = self._reader("a", key=1)
        other_first_steps, other_last_steps = self._reader("c", key=2)
        middle = rng.randrange(len(changes))
        steps = (
            *first_steps,
            *changes[:middle],
            *other_first_steps,
            *changes[middle:],
            *last_steps,
            *other_last_steps,
        )
        return Script(
            isolation=rng.choice(
                (READ_COMMITTED, READ_COMMITTED, REPEATABLE_READ, REPEATABLE_READ, SERIALIZABLE)
            ),
            nodes=tuple(rng.randint(1, 3) for _ in "abc"),
            tables=(*items, *self._other_objects()),
            extras=(
                "INSERT INTO items VALUES (1, 1, 1), (2, 2, 1), (3, 3, NULL)",
                "INSERT INTO details VALUES (1, 0), (2, 0)",
                *["CREATE INDEX ON items (u)"] * rng.randrange(2),
            ),
            splits=("CREATE TABLESPACE late WITH (bucket_count = 2)",),
            violations=(),
            final_queries=("SELECT k, u, v FROM items", "TABLE details", "TABLE archive"),
            steps=steps,
        )

    def _answer(self) -> str:
        """Return an expression that combines the results of the script's queries."""
        return " + ".join(
            f"{100**place} * coalesce(({query}), 99)" for place, query in enumerate(self._queries)
        )

    def _other_objects(self) -> list[str]:
        return [
            "CREATE TABLE details (k int PRIMARY KEY, body int)",
            "CREATE TABLE archive (k int, v int)",
            f"CREATE FUNCTION answer(int) RETURNS int {_STABLE} AS 'BEGIN RETURN {self._answer()}; END'",
            f"CREATE FUNCTION stamp() RETURNS trigger {_STABLE} AS 'BEGIN new.v = {self._answer()}; RETURN new; END'",
            "CREATE TRIGGER stamp BEFORE INSERT ON archive FOR EACH ROW EXECUTE FUNCTION stamp()",
        ]

    def _reader(self, client: str, *, key: int) -> tuple[list[Step], list[Step]]:
        """Return the steps that take a snapshot, and those that read `items` at it."""
        rng = self._rng
        number = next(self._numbers)
        lock = next(self._numbers)
        own_row = f"FROM details WHERE k = {key}"
        late_answer = _PAUSED.format(lock=lock, value="answer(k)")
        first, last = rng.choice(
            (
                (f"SELECT k {own_row}", f"SELECT {self._answer()}"),
                (f"SELECT k {own_row}", f"UPDATE details SET body = answer(k) WHERE k = {key}"),
                (f"DECLARE late CURSOR FOR SELECT answer(k) {own_row}", "FETCH ALL late"),
                (f"SELECT {late_answer} {own_row}", None),
                (f"UPDATE details SET body = {late_answer} WHERE k = {key}", None),
                (f"INSERT INTO archive SELECT {_PAUSED.format(lock=lock, value='k')} {own_row}", None),
            )
        )
        resume = Step(CONTROL, lock, f"SELECT pg_advisory_unlock({lock})::int", resumes=lock)
        if last is None and rng.random() < 0.4:
            return [Step(client, number, first)], [resume]
        second = resume if last is None else Step(client, number, last)
        return [Step(client, number, "BEGIN"), Step(client, number, first)], [
            second,
            Step(client, number, "COMMIT"),
        ]
