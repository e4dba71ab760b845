"""A statement pays only for the partitions that it uses, and gives the results of a plain table."""

import asyncio
import gc
import re
import weakref
from collections import defaultdict
from random import Random

import pytest

from tests.support.calls import counted_calls
from tests.support.sql.harness import Database, error_of, new_session, outcome, rows, run_async
from txndb.sql.catalog import plan_cache
from txndb.sql.catalog.leases import CatalogOutdatedError
from txndb.sql.executor import child_scans
from txndb.sql.session.blocks.catalog_use import CatalogUse
from txndb.sql.session.planning import planner

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE orders (id int, day int, kind text CHECK (kind <> ''), PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
CREATE INDEX ON orders (lower(kind));
CREATE TABLE lines (id int, day int, FOREIGN KEY (day, id) REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE)
    PARTITION BY RANGE (day)
"""
STATEMENTS = (
    "INSERT INTO orders AS {name} VALUES (9, 1, 'a') ON CONFLICT (day, id) DO UPDATE SET kind = 'b'",
    "INSERT INTO lines AS {name} VALUES (9, 1)",
    "SELECT xmin, ctid FROM lines AS {name} WHERE day = 1",
    "SELECT kind FROM orders AS {name} WHERE id = 9 AND day = 1 FOR UPDATE",
    "SELECT count(*) FROM orders AS {name} WHERE day BETWEEN 1 AND 2 AND lower(kind) = 'a'",
    "SELECT * FROM orders AS {name} JOIN lines USING (id, day) WHERE day = 1",
    "UPDATE orders AS {name} SET id = 8 WHERE id = 9 AND day = 1",
    "DELETE FROM orders AS {name} WHERE id = 8 AND day = 1",
)
ORDERED_QUERIES = (
    "SELECT * FROM orders AS {name} ORDER BY day LIMIT 1",
    "SELECT min(day) FROM orders AS {name}",
)
STYLES = ("plain", "divided", "attached")


async def run_script(session, text):
    for statement in re.split(r";(?! END)", text):
        await rows(session, statement)


async def add_days(session, days, tables=("orders", "lines"), style="plain"):
    for day in days:
        for table in tables:
            name = f"{table}_{day}"
            bound = f"FOR VALUES FROM ({day}) TO ({day + 1})"
            text = f"CREATE TABLE {name} PARTITION OF {table} {bound}"
            if style == "divided":
                text += f" PARTITION BY RANGE (id); CREATE TABLE {name}_all PARTITION OF {name} DEFAULT"
            elif style == "attached":
                own = f"CHECK (day >= {day} AND day < {day + 1})"
                text = f"CREATE TABLE {name} (LIKE {table} INCLUDING CONSTRAINTS, {own})"
                text += f"; ALTER TABLE {table} ATTACH PARTITION {name} {bound}"
            await run_script(session, text)


@pytest.mark.parametrize("style", STYLES)
def test_first_execution_makes_as_many_calls_with_ten_times_the_partitions(style):
    async def calls_of_new_statements(session, prefix):
        """Return the least count of each statement, because background work is counted too."""
        counts = defaultdict(list)
        for name in "abc":
            session.services.plans.clear()
            for text in STATEMENTS + (() if style == "divided" else ORDERED_QUERIES):
                with counted_calls("sql") as calls:
                    await rows(session, text.format(name=prefix + name))
                counts[text].append(calls.count)
        return {text: min(some) for text, some in counts.items()}

    async def run():
        session = await Database().session()
        await run_script(session, SCHEMA)
        await add_days(session, range(4), style=style)
        await rows(session, "INSERT INTO orders VALUES (0, 0)")
        few = await calls_of_new_statements(session, "few")
        await add_days(session, range(4, 40), style=style)
        many = await calls_of_new_statements(session, "many")
        assert {text: count - few[text] for text, count in many.items() if count > few[text] + 36} == {}

    run_async(run())


def test_partitions_of_one_shape_have_their_own_checks_in_their_order():
    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        await add_days(session, range(2), ["orders"])
        await rows(session, "ALTER TABLE orders ADD CONSTRAINT b CHECK (abs(id) < 50)")
        await rows(session, "ALTER TABLE orders_0 ADD CONSTRAINT c CHECK (id < 10)")
        await rows(session, "ALTER TABLE orders_1 ADD CONSTRAINT a CHECK (id <> 60 AND id <> 5)")
        for day, number, name in (
            (0, 5, None),
            (0, 20, "c"),
            (0, 60, "b"),
            (1, 20, None),
            (1, 5, "a"),
            (1, 60, "a"),
        ):
            for table in ("orders", f"orders_{day}"):
                text = f"INSERT INTO {table} VALUES ({number}, {day}) ON CONFLICT DO NOTHING"
                if name is None:
                    await rows(session, text)
                else:
                    assert f'constraint "{name}"' in str(await error_of(session, text))

    run_async(run())


def test_join_on_the_partition_key_looks_for_each_key_in_one_partition(monkeypatch):
    of = child_scans.ChildOperators.of
    batches = []

    def record(self, table_id, x):
        batches.append(x.params[-1])
        return of(self, table_id, x)

    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        await add_days(session, range(4), ["orders"], style="divided")
        await rows(session, "INSERT INTO orders SELECT g / 4, g % 4 FROM generate_series(0, 11) g")
        await run_script(session, "SET enable_hashjoin = off; SET enable_mergejoin = off")
        monkeypatch.setattr(child_scans.ChildOperators, "of", record)
        join = "SELECT day, count(*) FROM (VALUES (3), (1), (9), (NULL)) v (day) JOIN orders USING (day) GROUP BY 1"
        assert sorted(await rows(session, join)) == [(1, 3), (3, 3)]
        assert batches == [[1], [3]]

    run_async(run())


def test_new_partition_keeps_the_compiled_scans_of_the_others(monkeypatch):
    compiled_names = []
    original = child_scans._CompiledScan.__init__

    def record(self, kind, scan, x):
        compiled_names.append(scan.table.name)
        original(self, kind, scan, x)

    monkeypatch.setattr(child_scans._CompiledScan, "__init__", record)

    async def compiled_by(session, change):
        await run_script(session, change)
        compiled_names.clear()
        await rows(session, "SELECT day FROM orders WHERE id = $1 AND kind LIKE 'a%'", 1)
        return compiled_names

    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        await add_days(session, range(3), ["orders"])
        assert await compiled_by(session, "SELECT") == ["orders_0", "orders_1", "orders_2"]
        new = "CREATE TABLE orders_3 PARTITION OF orders FOR VALUES FROM (3) TO (4)"
        assert await compiled_by(session, new) == ["orders_3"]
        assert await compiled_by(session, "CREATE INDEX ON orders_1 (id)") == ["orders_1"]
        assert await compiled_by(session, "ALTER TABLE orders DETACH PARTITION orders_0") == []

    run_async(run())


@pytest.mark.quick
def test_statements_that_differ_only_in_a_function_do_not_share_scans():
    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        await add_days(session, range(1), ["orders"])
        await run_script(session, "INSERT INTO orders VALUES (1, 0, 'a'); CREATE SCHEMA a; CREATE SCHEMA b")
        for schema, value, expected in (("a", 1, [(1,)]), ("b", 2, [])):
            body = f"RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n = {value}; END'"
            await outcome(
                session, f"CREATE FUNCTION {schema}.f(n int) {body}; SET search_path = {schema}, public"
            )
            assert await rows(session, "SELECT id FROM orders WHERE f(id)") == expected

    run_async(run())


@pytest.mark.quick
def test_plan_survives_a_lease_that_runs_out_while_it_is_made(monkeypatch):
    plan_statement, use = planner.plan_statement, CatalogUse.use
    plan_count = 0
    has_run_out = False

    def plan_slowly(*arguments, **options):
        nonlocal plan_count, has_run_out
        plan_count += 1
        has_run_out = plan_count < 5
        return plan_statement(*arguments, **options)

    def use_unless_run_out(self, *arguments):
        nonlocal has_run_out
        if has_run_out:
            has_run_out = False
            raise CatalogOutdatedError("the lease has run out")
        use(self, *arguments)

    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        monkeypatch.setattr(planner, "plan_statement", plan_slowly)
        monkeypatch.setattr(CatalogUse, "use", use_unless_run_out)
        assert await rows(session, "TABLE orders") == []
        assert plan_count == 1

    run_async(run())


def test_scan_and_insert_of_many_partitions_let_other_tasks_run():
    async def turns_during(session, text):
        task = asyncio.ensure_future(rows(session, text))
        turn_count = 0
        while not task.done():
            turn_count += 1
            await asyncio.sleep(0)
        await task
        return turn_count

    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        await add_days(session, range(48), ["orders"])
        for text in ("TABLE orders", "INSERT INTO orders SELECT 1, g FROM generate_series(0, 47) g"):
            assert await turns_during(session, text) > 48 * child_scans.COMPILE_ROWS // child_scans.PAUSE_ROWS

    run_async(run())


def test_plan_cache_keeps_to_its_bytes_and_charges_the_budget(monkeypatch):
    monkeypatch.setattr(plan_cache, "BASE_BYTES", 50_000)

    async def run():
        database = Database()
        session = await database.session()
        services = database.services
        plans = services.plans
        plans.bytes_max = 200_000
        await run_script(session, SCHEMA)
        await add_days(session, range(30), ["orders"])
        await rows(session, "INSERT INTO orders SELECT 1, g FROM generate_series(0, 29) g")
        for number in range(10):
            assert await rows(session, f"SELECT count(*) AS c{number} FROM orders WHERE id = 1") == [(30,)]
            assert 100_000 < plans.size_bytes <= plans.bytes_max
        assert services.budget.bytes_by_kind["plans"] == plans.size_bytes - 50_000
        plans.clear()
        assert plans.size_bytes == 31 * planner.HIERARCHY_TABLE_BYTES
        assert services.budget.bytes_by_kind["plans"] == 0

    run_async(run())


def test_plan_counts_each_shape_and_the_sweep_lets_other_tasks_run(monkeypatch):
    monkeypatch.setattr(plan_cache, "SWEPT_AT_ONCE", 1)

    async def size_of_plan(session):
        plans = session.services.plans
        await rows(session, "UPDATE orders SET kind = 'warm' WHERE day = 0")
        plans.clear()
        before = plans.size_bytes
        await rows(session, "UPDATE orders SET kind = 'a' WHERE day = 0")
        return plans.size_bytes - before

    async def run():
        session = await new_session()
        await run_script(session, SCHEMA)
        await add_days(session, range(10), ["orders"])
        alike = await size_of_plan(session)
        for day in range(10):
            await rows(session, f"CREATE INDEX ON orders_{day} (id) WHERE id > {day}")
        assert await size_of_plan(session) > alike + 9 * 4000
        sweep = asyncio.ensure_future(session.services.plans.remove_if(lambda _: True))
        await asyncio.sleep(0)
        assert not sweep.done()
        await sweep

    run_async(run())


@pytest.mark.quick
def test_evicted_plan_is_freed_without_the_garbage_collector():
    async def run():
        session = await new_session()
        await run_script(session, "CREATE TABLE t (k int PRIMARY KEY, v int); CREATE INDEX ON t (v)")
        await rows(session, "DELETE FROM t WHERE v = 1")
        plans = session.services.plans
        references = []
        await plans.remove_if(lambda entry: isinstance(entry, bool) or references.append(weakref.ref(entry)))
        await rows(session, "SELECT 1")
        gc.disable()
        try:
            plans.clear()
            assert references and not any(reference() for reference in references)
        finally:
            gc.enable()

    run_async(run())


LAYOUTS = {
    "range": [("t", "RANGE (a)", ["FROM (MINVALUE) TO (2)", "FROM (4) TO (9)", "FROM (2) TO (4)"])],
    "default": [("t", "RANGE (a)", ["FROM (2) TO (4)", "DEFAULT", "FROM (4) TO (5)"])],
    "two columns": [
        ("t", "RANGE (a, b)", ["FROM (2, 3) TO (4, 1)", "FROM (0, 0) TO (2, 3)", "FROM (4, 1) TO (9, 9)"])
    ],
    "list of ranges": [
        ("t", "LIST (a)", ["IN (0, 3, 5)", "IN (1, 2, 4)"]),
        ("t_0", "RANGE (b)", ["FROM (3) TO (9)", "FROM (0) TO (3)"]),
    ],
    "range of hashes": [
        ("t", "RANGE (a)", ["FROM (3) TO (9)", "FROM (0) TO (3)"]),
        ("t_1", "HASH (b)", ["WITH (MODULUS 2, REMAINDER 0)", "WITH (MODULUS 2, REMAINDER 1)"]),
    ],
}


def partitioned_schema(layout, rng):
    """Return the statements for a table `t`, whose partitions differ in their indexes and in the order of columns."""
    strategies = {name: f" PARTITION BY {strategy}" for name, strategy, _ in layout}
    texts = [f"CREATE TABLE t (a int, b int, c int){strategies['t']}"]
    for parent, _, bounds in layout:
        for number, bound in enumerate(bounds):
            name = f"{parent}_{number}"
            columns = ", ".join(f"{column} int" for column in rng.choice(("abc", "abc", "cba")))
            texts.append(f"CREATE TABLE {name} ({columns}){strategies.get(name, '')}")
            values = bound if bound == "DEFAULT" else f"FOR VALUES {bound}"
            texts.append(f"ALTER TABLE {parent} ATTACH PARTITION {name} {values}")
    indexes = ("t (a)", "t (a, b)", "t (a DESC, c)", "t (b)", "t_0 (a, c)", "t_1 (a, b, c)")
    return texts + [f"CREATE INDEX ON {index}" for index in rng.sample(indexes, 3)]


def random_query(rng):
    conditions = [
        f"{rng.choice('aab')} {rng.choice(('=', '=', '<', '>='))} {rng.randrange(6)}" for _ in range(2)
    ]
    where = " AND ".join(conditions[: rng.randrange(3)]) or "true"
    keys = rng.choice(("a", "a", "ab", "ac", "abc", "b", "ba"))
    direction = rng.choice(("", " DESC"))
    order = ", ".join(key + rng.choice((direction,) * 4 + (" DESC", " NULLS FIRST")) for key in keys)
    return rng.choice(
        (
            f"SELECT {', '.join(keys)} FROM {{t}} WHERE {where} ORDER BY {order} LIMIT {rng.randrange(1, 30)} OFFSET 1",
            f"SELECT {', '.join(keys)} FROM {{t}} WHERE {where} ORDER BY {order}",
            f"SELECT min(a), max(a), max(b) FROM {{t}} WHERE {where}",
            f"SELECT a, count(*) FROM {{t}} JOIN {{t}} AS u USING (a) WHERE u.c = 1 GROUP BY a ORDER BY a{direction}",
        )
    )


@pytest.mark.parametrize(
    "layout",
    LAYOUTS,
)
@pytest.mark.parametrize("seed", range(4))
def test_ordered_queries_give_the_rows_of_a_plain_table(layout, seed):
    rng = Random(f"{layout} {seed}")
    values = ", ".join(
        f"({rng.randrange(6)}, {rng.randrange(6)}, {rng.choice(('NULL', 0, 1, 2))})" for _ in range(80)
    )

    async def run():
        session = await new_session()
        for text in partitioned_schema(LAYOUTS[layout], rng):
            await rows(session, text)
        await rows(session, f"INSERT INTO t VALUES {values}")
        await rows(session, "CREATE TABLE plain AS TABLE t")
        for number in range(40):
            if number % 10 == 9:
                await rows(session, f"SET txndb.false_statistics = {rng.randrange(1, 1000)}")
            query = random_query(rng)
            expected = await rows(session, query.format(t="plain"))
            assert await rows(session, query.format(t="t")) == expected, query

    run_async(run())


@pytest.mark.parametrize(
    ("parent_type", "child_type", "written", "referring"),
    [
        ("bigint", "smallint", "g", "g"),
        ("numeric", "numeric(5, 2)", "g", "g"),
        ("numeric", "int", "g", "g"),
        ("char(3)", "char(5)", "g", "g"),
        ("text", "char(5)", "g", "g"),
        ("text COLLATE folded", "text COLLATE folded", "chr(64 + g)", "chr(96 + g)"),
        ("interval", "interval", "g * interval '1 day'", "g * interval '24 hours'"),
    ],
)
def test_cascade_finds_children_in_any_partition(parent_type, child_type, written, referring):
    strategy = "HASH"
    bounds = [f"FOR VALUES WITH (MODULUS 3, REMAINDER {n})" for n in range(3)]
    if "folded" in parent_type or parent_type == "interval":
        strategy = "LIST"
        bounds = [f"FOR VALUES IN ({referring.replace('g', str(n))})" for n in (1, 2)] + ["DEFAULT"]

    async def run():
        session = await new_session()
        for text in (
            "CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
            f"CREATE TABLE parent (k {parent_type} PRIMARY KEY)",
            f"CREATE TABLE child (k {child_type} REFERENCES parent ON DELETE CASCADE) PARTITION BY {strategy} (k)",
            *(f"CREATE TABLE c{n} PARTITION OF child {bound}" for n, bound in enumerate(bounds)),
            f"INSERT INTO parent SELECT {written} FROM generate_series(1, 12) g",
            f"INSERT INTO child SELECT {referring} FROM generate_series(1, 12) g",
            "DELETE FROM parent",
        ):
            await rows(session, text)
        assert await rows(session, "TABLE child") == []

    run_async(run())
