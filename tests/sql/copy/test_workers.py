"""COPY has the same rows, errors and line numbers whether or not worker processes parse and format it (rule Z7)."""

import asyncio
import pickle
from random import Random
from select import select

import psycopg
import pytest

from tests.support.breadth import first_seeds_in_gate
from tests.support.sql.copy import Ours
from tests.support.sql.harness import Database, run_async
from txndb.exceptions import TxndbError
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.server.pool.core import ProcessPool
from txndb.server.pool.protocol import pickled
from txndb.sql.commands.copy import run
from txndb.sql.copy import input_queue, output_queue
from txndb.sql.copy.columns import prepare_columns
from txndb.sql.copy.layout import Layout
from txndb.sql.session.running import streaming
from txndb.sql.types.core import JSONB
from txndb.sql.types.encodings import UTF8
from txndb.tools.localcluster import LocalCluster

SCHEMA = """
    CREATE TYPE mood AS ENUM ('sad', 'glad');
    CREATE TABLE parents (id int PRIMARY KEY);
    INSERT INTO parents VALUES (1);
    CREATE TABLE loaded (id int PRIMARY KEY, parent int REFERENCES parents, u uuid, j jsonb, at timestamptz,
                         n numeric(6, 2), m mood, t text CHECK (t <> 'bad'));
"""
FIELDS = (
    (("1",), ("2", "x")),
    (("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",) * 9 + ("{A0EEBC999C0B4EF8BB6D6BB9BD380A11}",), ("a0eebc99",)),
    (("[1.50]", "{}", "1e2", "true", "[" * 40 + "]" * 40), ("[", "[" * 2000 + "]" * 2000)),
    (("2024-01-31 10:11:12+00",) * 9 + ("01/02/2024 10:11",), ("2024-02-30",)),
    (("1.25", "7"), ("99999",)),
    (("sad", "glad"), ("mad",)),
    (("a", "é", "two\nlines", "w" * 300), ("bad", "one|too many", "bare\rend", "\0", "a\n\\.")),
)
"""The good and the bad values of each column after the first."""


class PicklingPool:
    """Passes tasks and results through pickles as a worker does, but starts no process."""

    task_count = 0

    def has_workers(self):
        return True

    async def run(self, task):
        self.task_count += 1
        await asyncio.sleep(0)
        return pickle.loads(b"".join(pickled(pickle.loads(b"".join(pickled(task)))())))


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(input_queue, "WORKERS_FROM_BYTES", 0)
    monkeypatch.setattr(input_queue, "TASK_BYTES", 4_000)
    monkeypatch.setattr(input_queue, "RECORD_LENGTH_MAX", 4_500)
    monkeypatch.setattr(output_queue, "WORKERS_FROM_BYTES", 0)
    monkeypatch.setattr(output_queue, "TASK_ROWS_MIN", 1)
    monkeypatch.setattr(run, "BATCH_ROWS", 7)
    monkeypatch.setattr(streaming, "GATHERED_BYTES", 1)


def random_load(random):
    """Return the options and the data of a COPY. About half of the loads have errors, and many have several."""
    is_csv = random.random() < 0.5
    error_share = random.choice((0, 0.01))
    options = ["DELIMITER '|'", "NULL 'NIL'", "FORMAT csv" if is_csv else "FORMAT text"]
    options += random.sample(("HEADER", "ON_ERROR ignore"), random.randrange(3))
    lines = []
    for number in range(random.randrange(60)):
        fields = [str(0 if random.random() < error_share else number)]
        for good, bad in FIELDS:
            field = random.choice(bad if random.random() < error_share else (*good, "NIL"))
            if field == "two\nlines":
                field = f'"{field}"' if is_csv else field.replace("\n", "\\\n")
            fields.append(field)
        lines.append("|".join(fields) + "\n")
        if is_csv and number % 5 == 4:
            lines.append("\n" * (number % 3))
    return f"({', '.join(options)})", "".join(lines).encode()


async def set_up(ours, settings):
    for statement in (SCHEMA + settings).split(";"):
        await ours.session.execute(statement)


async def with_and_without(ours, pool, work):
    services = ours.session.services
    plain = await work()
    inline, services.pool = services.pool, pool
    assert await work() == plain
    services.pool = inline
    return plain


async def compare_loads(pool, seed, count):
    random = Random(seed)
    ours = Ours(await Database().session())
    await set_up(ours, "SET TimeZone = 'Asia/Tokyo'")
    outcomes = []
    for _ in range(count):
        case = ("loaded", *random_load(random), random.choice((37, 250, 100_000)))
        outcomes.append(await with_and_without(ours, pool, lambda case=case: ours.copy_in(*case)))
    return outcomes


@pytest.mark.parametrize("seed", first_seeds_in_gate(1, range(1, 9)))
def test_copy_from_has_the_same_outcome_with_workers(seed):
    pool = PicklingPool()
    outcomes = run_async(compare_loads(pool, seed, 30))
    assert {type(outcome) for outcome in outcomes} == {list, tuple} and pool.task_count > 30


def test_copy_from_has_the_same_outcome_with_a_real_worker():
    async def work():
        pool = ProcessPool(MemoryBudget(working_bytes=1 << 30), pytest.fail)
        await compare_loads(pool, 9, 60)
        assert pool.workers
        await pool.close()

    asyncio.run(work())


QUERY = r"""
    SELECT i, nullif(i % 3, 0) / 3.0::float8, i % 2 = 0, md5(i::text)::uuid, (i / 7.0)::numeric(9, 2), 'glad'::mood,
           timestamptz '2024-03-31' + i * interval '1 minute', tstzrange('2024-01-01', NULL), ARRAY[i], ROW(i, 'a b'),
           '\x01'::bytea, 'loaded'::regclass, nullif(E'a\\\t"|é\n' || i % 2, E'a\\\t"|é\n0'), i * interval '1 hour',
           1 / ({failing_row} - i)
    FROM generate_series(1, 45000) AS i WHERE i % 45 = 0
"""


@pytest.mark.parametrize(
    ("settings", "options", "failing_row"),
    [
        ("SET TimeZone = 3; SET extra_float_digits = 0; SET bytea_output = escape", "(DELIMITER '|')", 0),
        ("SET TimeZone = 'Europe/Berlin'; SET DateStyle = German", "(FORMAT csv, FORCE_QUOTE (i))", 44_100),
    ],
    ids=["text", "csv with an error"],
)
def test_copy_to_sends_the_same_lines_with_workers(settings, options, failing_row):
    pool = PicklingPool()

    async def work():
        ours = await Ours.open()
        await set_up(ours, settings)

        async def received():
            statement = f"COPY ({QUERY.format(failing_row=failing_row)}) TO STDOUT {options}"
            batches = []
            try:
                async for lines in (await ours.session.execute(statement)).copy:
                    batches += lines
            except TxndbError as error:
                batches.append(error.code)
            return batches

        return await with_and_without(ours, pool, received)

    lines = run_async(work())
    assert lines[-1] == "22012" if failing_row else len(lines) == 1000
    assert pool.task_count


def test_worker_leaves_documents_that_would_grow_to_the_node():
    layout = Layout(csv=False, delimiter="\t", null="", quote='"', escape='"', header=False, encoding=UTF8)
    [column] = prepare_columns(layout, [(JSONB.oid, -1)], ["[1]", "[1e100000]"])
    assert column.items == ["[1]", "[1e100000]"] and not column.is_converted


def test_held_input_counts_towards_the_budget_and_is_bounded():
    async def work():
        ours = await Ours.open()
        services = ours.session.services
        services.pool = PicklingPool()
        copy = (await ours.session.execute("COPY two FROM STDIN")).copy
        held = []
        for chunk in [b"a\tb\n"] * 100 + [b""] * 200 + [b"a\tb\n"]:
            await copy.write(chunk)
            held.append(services.budget.bytes_by_kind[MemoryKind.WORKERS])
        assert min(held) > 0 and max(held) < 4 * input_queue.TASK_BYTES
        assert await copy.finish() == "COPY 101" and not services.budget.bytes_by_kind[MemoryKind.WORKERS]

    run_async(work())


def test_copy_to_times_out_while_it_waits_for_a_worker():
    class StuckPool(PicklingPool):
        async def run(self, task):
            await asyncio.Event().wait()

    async def work():
        ours = await Ours.open()
        ours.session.services.pool = StuckPool()
        await ours.session.execute("SET statement_timeout = 200")
        return await asyncio.wait_for(ours.copy_out("SELECT generate_series(1, 40000)", ""), 30)

    assert run_async(work())[0] == "57014"


@pytest.mark.process
@pytest.mark.breadth(reason="It needs a server with a worker, and 8 MB of input.")
@pytest.mark.parametrize("gives_up", [False, True], ids=["pause", "CopyFail"])
def test_client_that_stops_sending_gets_the_error_of_its_data(tmp_path, gives_up):
    with (
        LocalCluster(tmp_path, 1, ["--memory", "1GB"]) as cluster,
        psycopg.connect(cluster.nodes[0].url) as client,
    ):
        client.execute("CREATE TABLE t (a int, b text)")
        connection = client.pgconn
        connection.nonblocking = 0
        connection.exec_(b"COPY t FROM STDIN")
        connection.put_copy_data(b"1\t%s\n" % (b"x" * 1000) * 9000 + b"bad\tx\n")
        connection.flush()
        if not gives_up:
            assert select([connection.socket], [], [], 60)[0]
        connection.put_copy_end(b"enough")
        assert b"line 9001" in connection.get_result().error_message
        client.close()
