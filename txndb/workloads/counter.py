"""The counter workload: clients add to counters that span several rows, and no addition may be lost or counted twice.

A counter is the sum of its shards, which are rows in different ranges, so a read needs a consistent snapshot of several
ranges. An addition is an UPDATE, an INSERT … ON CONFLICT DO UPDATE, or a transaction that reads a shard (sometimes FOR
UPDATE) and writes it back. A read must include all acknowledged additions, and may include any of those that are in
progress or have an unknown outcome.

Some additions use WHERE CURRENT OF, at any isolation level. In some runs a trigger suppresses redundant updates.
Others are made of several parts, which a loop or a trigger adds (B7). Some reads call a function for each shard.

It looks for lost updates (K1, K2, M4), commits that are applied twice (C2, M6), and inconsistent or stale reads (S1,
L2).
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import counter
from txndb.checkers.history import History
from txndb.workloads.api import READ_COMMITTED, REPEATABLE_READ, SqlClient, meet, wander
from txndb.workloads.sets import by_key, final_reads
from txndb.workloads.verdicts import findings

_COUNTERS: Final = 3
_LEVELS: Final = ("BEGIN ISOLATION LEVEL SERIALIZABLE", READ_COMMITTED, REPEATABLE_READ)
"""A client may replace a plain BEGIN by an implicit transaction, in which no cursor can be declared."""
_ROUTINES: Final = (
    """CREATE FUNCTION add_parts(key int, shards int[], amounts int[]) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    FOR i IN 1..cardinality(shards) LOOP BEGIN
        UPDATE counters SET n = n + amounts[i] WHERE shard = shards[i] AND c = key;
        IF NOT FOUND THEN INSERT INTO counters VALUES (shards[i], key, amounts[i]); END IF;
    EXCEPTION WHEN unique_violation THEN
        UPDATE counters SET n = n + amounts[i] WHERE shard = shards[i] AND c = key;
    END; END LOOP; END $$""",
    "CREATE TABLE counter_parts (id SERIAL PRIMARY KEY, shard INT, c INT, n INT)",
    """CREATE FUNCTION add_part() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF TG_WHEN = 'BEFORE' THEN NEW.n := -NEW.n; RETURN NEW; END IF;
    INSERT INTO counters VALUES (NEW.shard, NEW.c, -NEW.n)
        ON CONFLICT (shard, c) DO UPDATE SET n = counters.n + excluded.n;
    RETURN NULL; END $$""",
    "CREATE TRIGGER negate BEFORE INSERT ON counter_parts FOR EACH ROW EXECUTE FUNCTION add_part()",
    "CREATE TRIGGER add AFTER INSERT ON counter_parts FOR EACH ROW EXECUTE FUNCTION add_part()",
    """CREATE FUNCTION shard_of(int, int) RETURNS bigint LANGUAGE sql STABLE
    AS 'SELECT n FROM counters WHERE shard = $1 AND c = $2'""",
)
_ADDITIONS_IN_PARTS: Final = (
    "SELECT add_parts({key}, ARRAY{shards}, ARRAY{amounts})",
    "INSERT INTO counter_parts (shard, n, c) SELECT *, {key} FROM unnest(ARRAY{shards}, ARRAY{amounts})",
)
_SUMS: Final = (
    "SELECT coalesce(sum(n), 0)::bigint FROM counters WHERE c = $1",
    "SELECT coalesce(sum(n), 0)::bigint FROM (SELECT shard_of(s, $1) AS n FROM generate_series(0, 3) s OFFSET 0) s",
)


class Counter:
    """The counter workload. Each key is one counter."""

    model = "counter"

    def __init__(self, rng: Random) -> None:
        self.shards = rng.choice((1, 2, 4))
        self.splits = rng.random() < 0.8
        self.negative = rng.random() < 0.5

    async def set_up(self, client: SqlClient) -> None:
        await client.single(
            "CREATE TABLE counters (shard INT, c INT, n BIGINT NOT NULL, PRIMARY KEY (shard, c))"
        )
        await client.single("CREATE INDEX counters_c ON counters (c)")
        for definition in _ROUTINES:
            await client.single(definition)
        if self.shards == 2 and self.negative:
            await client.single(
                "CREATE TRIGGER unchanged BEFORE UPDATE ON counters FOR EACH ROW "
                "EXECUTE FUNCTION suppress_redundant_updates_trigger()"
            )
        for shard in range(1, self.shards if self.splits else 0):
            await client.single(f"ALTER TABLE counters SPLIT AT VALUES ({shard}, 0)")

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.2)
        await meet(client, 0.3)
        key = client.rng.randrange(_COUNTERS)
        if client.rng.random() < 0.35:
            await self._read(client, key)
        else:
            await self._add(client, key)

    async def read_all(self, client: SqlClient) -> None:
        for key in range(_COUNTERS):
            await self._read(client, key)

    def split_statement(self, rng: Random) -> str:
        return (
            f"ALTER TABLE counters SPLIT AT VALUES ({rng.randrange(self.shards)}, {rng.randrange(_COUNTERS)})"
        )

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems: list[str] = []
        for key, ops in by_key(history).items():
            problems += findings(
                counter.check(ops if real_time else final_reads(ops, "add")), f"of key {key}"
            )
        return problems

    async def _add(self, client: SqlClient, key: int) -> None:
        rng = client.rng
        amount = 1 + rng.randrange(5)
        if self.negative and rng.random() < 0.3:
            amount = -amount
        shard = rng.randrange(self.shards)
        style = rng.randrange(4)
        lock = rng.random() < 0.5
        other = rng.randrange(self.shards)
        moved = rng.randrange(1000)
        upsert = (
            "INSERT INTO counters (shard, c, n) VALUES ($1, $2, $3) "
            "ON CONFLICT (shard, c) DO UPDATE SET n = counters.n + excluded.n"
        )
        update = "UPDATE counters SET n = n + $3 WHERE shard = $1 AND c = $2"
        select = f"SELECT n FROM counters WHERE shard = $1 AND c = $2{' FOR UPDATE' if lock else ''}"

        async def update_or_insert() -> None:
            if (await client.statement(update, (shard, key, amount))).tag == "UPDATE 0":
                await client.statement(upsert, (shard, key, amount))

        async def read_then_write() -> None:
            rows = (await client.statement(select, (shard, key))).rows
            if rows:
                sql = "UPDATE counters SET n = $3 WHERE shard = $1 AND c = $2"
                await client.statement(sql, (shard, key, rows[0][0] + amount))
            else:
                await client.statement(
                    "INSERT INTO counters (shard, c, n) VALUES ($1, $2, $3)", (shard, key, amount)
                )

        async def over_shards() -> None:
            await client.statement(upsert, (shard, key, amount + moved))
            await client.statement(upsert, (other, key, -moved))

        async def through_cursor() -> None:
            await client.statement(f"DECLARE shard CURSOR FOR {select}", (shard, key))
            if (await client.statement("MOVE shard")).tag == "MOVE 0":
                await client.statement(upsert, (shard, key, amount))
                return
            for added in (0, amount):
                await client.statement("UPDATE counters SET n = n + $1 WHERE CURRENT OF shard", (added,))

        async def in_parts() -> None:
            shards = [shard, other, other, shard]
            amounts = [amount + moved, -moved, 1, -1]
            await client.statement(_ADDITIONS_IN_PARTS[lock].format(key=key, shards=shards, amounts=amounts))

        ways = (update_or_insert, read_then_write, over_shards)

        async def perform() -> int:
            if style == 0:
                await client.single(upsert, (shard, key, amount), writes=True)
            elif moved % 4 < 2:
                level = _LEVELS[0 if client.locking else moved % 3]
                await client.transaction(in_parts if moved % 4 else through_cursor, level)
            else:
                await client.transaction(ways[style - 1])
            return amount

        await client.operation("add", key, amount, perform)

    async def _read(self, client: SqlClient, key: int) -> None:
        style = client.rng.randrange(3)
        shard_sql = "SELECT n FROM counters WHERE shard = $1 AND c = $2"

        async def shard_by_shard() -> int:
            total = 0
            for shard in range(self.shards):
                rows = (await client.statement(shard_sql, (shard, key))).rows
                total += int(rows[0][0]) if rows else 0
            return total

        async def perform() -> int:
            if style == 0:
                return int((await client.single(_SUMS[key % 2], (key,))).rows[0][0])
            return await client.transaction(shard_by_shard, "BEGIN READ ONLY" if style == 1 else "BEGIN")

        await client.operation("read", key, None, perform)
