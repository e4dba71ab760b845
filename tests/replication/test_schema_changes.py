"""The changes of a transaction that also alters their table can be decoded and applied (rules X9, X13 and X14)."""

from contextlib import closing

import pytest

import txndb
from txndb.sql.replication.pgoutput import PgOutput
from txndb.sql.subscriptions.pgoutput import Relation, RowChange, parse_message

ROWS = "INSERT INTO t VALUES (1, 1), (1, 2)"
KEYLESS = f"CREATE TABLE t (k int, v int); {ROWS}"
KEYED = f"CREATE TABLE t (k int, v int PRIMARY KEY); {ROWS}"
PARTITIONED = f"""CREATE TABLE t (k int, v int) PARTITION BY LIST (k); CREATE TABLE part PARTITION OF t DEFAULT;
    ALTER TABLE part REPLICA IDENTITY FULL; {ROWS}"""
DEDUPLICATE = "ALTER TABLE t REPLICA IDENTITY FULL; DELETE FROM t WHERE v = 2"
RESET_IDENTITY = "ALTER TABLE t REPLICA IDENTITY DEFAULT"


def sent(schema, *transactions, row_filter="true", publications="p"):
    """Run the transactions, and return each published row change as a pair (replica identity values, new values)."""
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        for statement in (
            schema,
            f"CREATE PUBLICATION p FOR TABLE t WHERE ({row_filter}) WITH (publish_via_partition_root)",
            "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
            *transactions,
        ):
            connection.execute(statement)
        rows = connection.execute(
            "SELECT data FROM pg_logical_slot_get_binary_changes('s', NULL, NULL, "
            "'proto_version', '1', 'publication_names', %s)",
            (publications,),
        ).fetchall()
    changes = []
    for (data,) in rows:
        message = parse_message(bytes(data))
        if isinstance(message, Relation):
            relation = message
        elif isinstance(message, RowChange):
            cells = dict(zip(relation.columns, message.old or message.new, strict=True))
            changes.append(({name: cells[name] for name in relation.identity}, list(message.new or ())))
    return changes


def test_rows_are_decoded_with_their_original_type_after_a_table_rewrite_drops_the_type():
    schema = """CREATE SCHEMA old; CREATE TYPE old.mood AS ENUM ('sad', 'glad');
        CREATE TYPE old.pair AS (n int, moods old.mood[]); CREATE TABLE t (p old.pair)"""
    change = "INSERT INTO t VALUES ('(1,{glad})'); ALTER TABLE t ALTER p TYPE text; DROP SCHEMA old CASCADE"
    assert sent(schema, change) == [({}, ["(1,{glad})"])]


@pytest.mark.slow
@pytest.mark.parametrize("schema", [KEYLESS, PARTITIONED], ids=["plain", "partitioned"])
@pytest.mark.parametrize("then", ["", "ALTER TABLE t ADD PRIMARY KEY (k);"])
def test_delete_sends_the_whole_old_row_if_the_replica_identity_is_reset_in_the_same_transaction(
    schema, then
):
    assert sent(schema, f"{DEDUPLICATE}; {then} {RESET_IDENTITY}") == [({"k": "1", "v": "2"}, [])]


def test_new_replica_identity_index_is_used_only_from_the_next_transaction_on():
    change = """UPDATE t SET k = 2 WHERE v = 2; ALTER TABLE t ALTER k SET NOT NULL, ADD UNIQUE (k);
        ALTER TABLE t REPLICA IDENTITY USING INDEX t_k_key"""
    assert sent(KEYED, change, "DELETE FROM t WHERE v = 2") == [
        ({"k": "1", "v": "2"}, ["2", "2"]),
        ({"k": "2"}, []),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("key", ["g", "k, g"])
def test_delete_sends_the_whole_old_row_if_the_primary_key_has_a_generated_column(key):
    schema = (
        f"CREATE TABLE t (k int, v int, g int GENERATED ALWAYS AS (-v) STORED, PRIMARY KEY ({key})); {ROWS}"
    )
    assert sent(schema, "DELETE FROM t WHERE v = 2") == [({"k": "1", "v": "2"}, [])]


@pytest.mark.slow
def test_row_filter_on_a_partition_works_after_a_table_rewrite_and_a_column_rename():
    change = "UPDATE t SET v = v; ALTER TABLE t ADD n serial; ALTER TABLE t RENAME v TO w"
    assert sent(PARTITIONED, change, row_filter="v > 1") == [({"k": "1", "v": "2"}, ["1", "2"])]


def test_row_filter_applies_to_rows_written_before_its_column_changed_type():
    change = """DELETE FROM t; ALTER PUBLICATION p DROP TABLE t; ALTER TABLE t ALTER v TYPE numeric;
        ALTER PUBLICATION p ADD TABLE t WHERE (v > 1)"""
    assert sent(KEYED, change, row_filter="v > 1") == [({"v": "2"}, [])]


def test_publications_may_have_different_column_lists_while_the_table_is_not_written():
    steps = [f"ALTER PUBLICATION {name} SET TABLE t (v)" for name in "pq"]
    schema = f"{KEYED}; CREATE PUBLICATION q FOR TABLE t"
    assert sent(schema, *steps, "INSERT INTO t VALUES (3, 3)", publications="p, q") == [({"v": "3"}, ["3"])]


@pytest.mark.slow
def test_temporary_table_ddl_does_not_make_the_replication_stream_reload_its_table_list(monkeypatch):
    calls = []
    tables = PgOutput.tables
    monkeypatch.setattr(PgOutput, "tables", lambda *arguments: calls.append(1) or tables(*arguments))
    assert len(sent(KEYED, "CREATE TEMP TABLE scratch (k serial)", "DROP TABLE scratch; DELETE FROM t")) == 2
    assert len(calls) == 1
