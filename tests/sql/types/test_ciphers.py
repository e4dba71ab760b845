"""pgcrypto's ciphers. `tests/sql/postgres/contrib.txt` compares their results with PostgreSQL's."""

import asyncio
from random import Random

import psycopg
import pytest

import txndb
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.sql.harness import Database, error_of, new_session, rows, run_async
from txndb.releases.versions import PREVIOUS_VERSION

OPTIONS = [
    ["cipher-algo=aes192", "cipher-algo=aes256"],
    ["s2k-cipher-algo=aes192", "s2k-cipher-algo=aes256"],
    ["s2k-mode=0", "s2k-mode=1", "s2k-count=1025", "s2k-count=3000000"],
    ["s2k-digest-algo=md5", "s2k-digest-algo=sha256", "s2k-digest-algo=sha512"],
    ["compress-algo=1", "compress-algo=2"],
    ["compress-level=0", "compress-level=9"],
    ["sess-key=1"],
    ["convert-crlf=1"],
    ["unicode-mode=1"],
]


@pytest.fixture(scope="module")
def connection():
    """Connect to a node with 64 MB of working memory."""
    with txndb.connect(memory="200MB", autocommit=True) as connection:
        connection.execute("CREATE EXTENSION pgcrypto")
        yield connection


def value(connection, expression, *parameters):
    return connection.execute(f"SELECT {expression}", parameters or None).fetchone()[0]


def test_txndb_and_postgres_read_each_others_messages(connection, postgres_url):
    random = Random(1)
    with psycopg.connect(postgres_url) as postgres, postgres.transaction(force_rollback=True):
        postgres.execute("CREATE EXTENSION IF NOT EXISTS pgcrypto")
        for _ in range(60):
            options = ",".join(map(random.choice, random.sample(OPTIONS, random.randrange(6))))
            text = "".join(random.choices("aé\r\n", k=random.randrange(random.choice([3, 300, 40_000]))))
            key = "é" * random.choice([1, 7, 2000])
            for writer, reader in ((connection, postgres), (postgres, connection)):
                message = value(writer, "armor(pgp_sym_encrypt(%s, %s, %s))", text, key, options)
                assert value(reader, "pgp_sym_decrypt(dearmor(%s), %s, %s)", message, key, options) == text


@pytest.mark.slow
@pytest.mark.parametrize("options", ["s2k-count=1024", "s2k-mode=1,sess-key=1,compress-algo=2"])
def test_changed_message_is_refused_or_has_the_same_text(connection, options):
    message = value(connection, "pgp_sym_encrypt('text', 'key', %s)", options)
    for at in range(len(message)):
        for changed in (message[:at], message[:at] + bytes([message[at] ^ 1 << at % 8]) + message[at + 1 :]):
            try:
                assert value(connection, "pgp_sym_decrypt(%s, 'key')", changed) == "text"
            except txndb.Error as error:
                assert error.sqlstate in ("39000", "0A000")


@pytest.mark.parametrize(
    "call",
    [
        "encrypt('a', 'k', 'bf')",
        "decrypt('a', 'k', '3des-ecb/pad:none')",
        "pgp_sym_encrypt('a', 'k', 'cipher-algo=cast5')",
        "pgp_sym_encrypt('a', 'k', 'disable-mdc=1')",
        "pgp_sym_decrypt(set_byte(pgp_sym_encrypt('a', 'k'), 3, 2), 'k')",
        "pgp_sym_decrypt(set_byte(pgp_sym_encrypt('a', 'k'), 15, 201), 'k')",
        "pgp_pub_encrypt('a', 'k')",
    ],
)
def test_unsupported_cipher_or_format_is_refused(connection, call):
    with pytest.raises(txndb.NotSupportedError):
        value(connection, call)


@pytest.mark.slow
def test_decompression_stops_at_the_memory_budget(connection):
    with txndb.connect(memory="4GB") as roomy:
        message = value(
            roomy, "pgp_sym_encrypt(repeat('x', 40000000), 'k', 'compress-algo=1, compress-level=1')"
        )
    with pytest.raises(txndb.Error) as refusal:
        value(connection, "length(pgp_sym_decrypt_bytea(%s, 'k'))", message)
    assert refusal.value.sqlstate == "53200"


@pytest.mark.slow
@pytest.mark.parametrize("is_constant", [False, True])
@pytest.mark.parametrize(("length", "options"), [(1, "s2k-count=65011712"), (16_000_000, "compress-algo=2")])
def test_stretching_and_decompression_let_other_tasks_run(length, options, is_constant):
    async def scenario():
        session = await new_session()
        [(message,)] = await rows(session, f"SELECT pgp_sym_encrypt(repeat('x', {length}), 'k', '{options}')")
        argument = f"'\\x{message.hex()}'" if is_constant else "$2"
        query = f"SELECT length(pgp_sym_decrypt_bytea({argument}, 'k')), $1::int"
        for _ in range(
            1 if is_constant else 2
        ):  # The planner computes a constant, and then the plan is cached.
            running = asyncio.create_task(rows(session, query, 0, *([] if is_constant else [message])))
            turns = 0
            while not running.done():
                await asyncio.sleep(0)
                turns += 1
            assert running.result() == [(length, 0)] and turns >= 7

    run_async(scenario())


@pytest.mark.slow
def test_keys_reach_neither_the_log_nor_the_statistics():
    world = LeaseWorld()
    session = world.connect(1)
    for sql in (
        "CREATE EXTENSION pg_stat_statements",
        "SET log_statement = 'all'",
        "SET log_min_duration_statement = 0",
        "CREATE TABLE t AS SELECT pgp_sym_encrypt('a', 'sesame') AS m, encrypt('a', $$sesame$$, 'aes') AS e",
        "SELECT pgp_sym_decrypt(m, E'sesame'), decrypt(e, bytea 'sesame', 'aes') FROM t",
    ):
        world.execute(session, sql)
    shown = str(world.execute(session, "SELECT query FROM pg_stat_statements")) + str(
        world.network.trace.story
    )
    assert shown.count("pgp_sym_decrypt") >= 3 and "sesame" not in shown


def test_users_function_keeps_its_calls(connection):
    with connection.clone() as other:
        other.execute("BEGIN; CREATE SCHEMA own; SET LOCAL search_path = public, own")
        other.execute("CREATE FUNCTION own.encrypt(bytea, bytea, text) RETURNS bytea RETURN 'own'::bytea")
        assert value(other, "encrypt('a', 'k', 'aes')") == b"own"
        other.execute("ROLLBACK")


def test_definition_with_a_cipher_must_wait_for_the_upgrade():
    async def scenario():
        session = await Database(PREVIOUS_VERSION).session()
        await session.execute("SELECT armor('a')")
        await session.execute("CREATE VIEW usual AS SELECT digest('a', 'sha1')")
        return await error_of(session, "CREATE VIEW v AS SELECT armor('a')")

    assert run_async(scenario()).code == "0A000"
