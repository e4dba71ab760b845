"""Tests partition DDL under concurrent writes: no row may be lost, duplicated or stored in the wrong partition.

The `ddl` workload runs this alongside its own tables. Updates move rows between partitions, at SERIALIZABLE and at READ
COMMITTED. Meanwhile one partition is repeatedly split off the default partition and merged back. The partitioned
table `labels` refers to the rows, and follows them through cascades.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import SqlClient

_ITEMS: Final = 4
_PLACES: Final = 9
_EXPECTED: Final = (SqlState.UNDEFINED_TABLE, SqlState.DUPLICATE_TABLE, SqlState.FOREIGN_KEY_VIOLATION)
"""Expected errors: the middle partition does not exist, already exists or has labels, or a label's item has moved."""
_SET_UP: Final = (
    "CREATE TABLE shelves (item INT, place INT, PRIMARY KEY (place, item)) PARTITION BY RANGE (place)",
    "CREATE TABLE shelves_low PARTITION OF shelves FOR VALUES FROM (0) TO (3)",
    "CREATE TABLE shelves_rest PARTITION OF shelves DEFAULT",
    f"INSERT INTO shelves SELECT i, 2 * i FROM generate_series(0, {_ITEMS - 1}) i",
    "CREATE TABLE labels (item INT, place INT, FOREIGN KEY (place, item) REFERENCES shelves "
    "ON UPDATE CASCADE ON DELETE CASCADE) PARTITION BY RANGE (place)",
    "CREATE TABLE labels_low PARTITION OF labels FOR VALUES FROM (0) TO (4)",
    f"CREATE TABLE labels_high PARTITION OF labels FOR VALUES FROM (4) TO ({_PLACES})",
)
_LABEL: Final = (
    "DELETE FROM labels WHERE place = {place}",
    "INSERT INTO labels SELECT item, place FROM shelves WHERE item = {item}",
)
_ORPHANS: Final = "SELECT item, place FROM labels EXCEPT SELECT item, place FROM shelves"
_MOVE: Final = ("UPDATE shelves SET place = {place} WHERE item = {item}",)
_CARVE: Final = (
    "CREATE TABLE shelves_mid (place INT NOT NULL, item INT NOT NULL)",
    "WITH m AS (DELETE FROM shelves_rest WHERE place < 6 RETURNING place, item) INSERT INTO shelves_mid TABLE m",
    "ALTER TABLE shelves ATTACH PARTITION shelves_mid FOR VALUES FROM (3) TO (6)",
)
_CARVE_BY_QUERY: Final = (
    "CREATE TABLE shelves_mid AS WITH m AS (DELETE FROM shelves_rest WHERE place < 6 RETURNING place, item) TABLE m",
    "ALTER TABLE shelves_mid ALTER place SET NOT NULL, ALTER item SET NOT NULL",
    _CARVE[-1],
)
_GIVE_BACK: Final = (
    "ALTER TABLE shelves DETACH PARTITION shelves_mid",
    "INSERT INTO shelves SELECT item, place FROM shelves_mid",
    "DROP TABLE shelves_mid",
)


class Shelves:
    """The operations and checks on the partitioned table `shelves`. They draw from their own random number
    generator.
    """

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []

    async def set_up(self, client: SqlClient) -> None:
        for sql in _SET_UP:
            await client.single(sql, writes=True)

    async def change(self, client: SqlClient) -> None:
        """Move or label a row, or attach or detach a partition."""
        rng = self.rng
        steps: tuple[str, ...] = rng.choice((_MOVE, _MOVE, _MOVE, _LABEL, _LABEL, _CARVE, _GIVE_BACK))
        drawn = {"item": rng.randrange(_ITEMS), "place": rng.randrange(_PLACES)}
        if steps is _CARVE and drawn["item"] % 2:
            steps = _CARVE_BY_QUERY
        begin = (
            rng.choice(("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED"))
            if steps in (_MOVE, _LABEL)
            else "BEGIN"
        )

        async def write() -> None:
            for sql in steps:
                await client.statement(sql.format(**drawn))

        async def perform() -> None:
            try:
                await client.transaction(write, begin)
            except TxndbError as error:
                if steps is _MOVE or error.code not in _EXPECTED:
                    raise
                await client.leave()

        await client.operation("shelve", None, steps[0].format(**drawn), perform)

    async def compare(self, client: SqlClient) -> None:
        """Look up every partition key value, and check that each item is found exactly once, and each label's item."""
        sql = f"SELECT item FROM generate_series(0, {_PLACES}) i, LATERAL (SELECT * FROM shelves WHERE place = i) s"

        async def read() -> list[Any]:
            if orphans := (await client.statement(_ORPHANS)).rows:
                self.problems.append(f"table labels refers to missing rows of shelves: {orphans}")
            return sorted(int(item) for (item,) in (await client.statement(sql)).rows)

        async def perform() -> None:
            found = await client.transaction(read, "BEGIN READ ONLY")
            if found != list(range(_ITEMS)):
                self.problems.append(f"table shelves should hold each item once, but holds {found}")

        await client.operation("shelves", None, None, perform)
