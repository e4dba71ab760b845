"""Subscriptions between two databases of a simulated cluster."""

from contextlib import closing

import psycopg
import pytest

from tests.support.replication.pair import CREATE, Pair
from txndb.sim.broken import without
from txndb.sql.job_types.subscriptions import table_copy
from txndb.sql.job_types.subscriptions.finder import RowFinder
from txndb.sql.jobs import claims
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def pair():
    with SimulatedCluster(nodes=1) as world:
        pair = Pair(world)
        pair.both("CREATE TABLE t (k serial PRIMARY KEY, v int)")
        pair.pub("CREATE PUBLICATION p FOR ALL TABLES")
        yield pair


def test_subscription_rests_while_the_cluster_is_demoted(pair):
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s SET (disable_on_error = true)")
    pair.pub("INSERT INTO t (v) SELECT generate_series(1, 10)")
    pair.sub("ALTER CLUSTER DEMOTE")
    pair.world.wait(8)
    assert pair.sub("SELECT pid FROM pg_stat_subscription") == [(None,)]
    pair.sub("ALTER CLUSTER PROMOTE")
    pair.pub("DELETE FROM t WHERE k = 1")
    pair.assert_same("t")


def test_unique_violation_stops_the_subscription_until_the_failing_transaction_is_skipped(pair):
    pair.subscribe()
    pair.sub(
        "ALTER SUBSCRIPTION s DISABLE; ALTER SUBSCRIPTION s SET (disable_on_error); INSERT INTO t VALUES (3, 0)"
    )
    for values in ("(1, 1)", "(2, 1), (3, 1)", "(4, 1)"):
        pair.pub(f"INSERT INTO t VALUES {values}")
    pair.sub("ALTER SUBSCRIPTION s ENABLE")
    pair.until("NOT enabled")
    assert pair.status("error_code, error_table, error_key") == ("23505", "public.t", "(k)=(3)")
    assert pair.sub("TABLE t") == [(1, 1), (3, 0)]
    assert pair.sub("SELECT apply_error_count FROM pg_stat_subscription_stats") == [(1,)]
    assert pair.refusal("ALTER SUBSCRIPTION s SKIP (lsn = '0/1')") == "22023"
    pair.sub(
        f"ALTER SUBSCRIPTION s SKIP (lsn = '{pair.status('error_lsn::text')[0]}'); ALTER SUBSCRIPTION s ENABLE"
    )
    pair.pub("UPDATE t SET v = 5 WHERE k = 2")
    pair.pub("DELETE FROM t WHERE k = 2")
    pair.until("error IS NULL AND missing_updates = 1 AND missing_deletes = 1 AND lag_seconds = 0")
    assert pair.sub("TABLE t") == [(1, 1), (3, 0), (4, 1)]
    assert pair.sub("SELECT subskiplsn::text FROM pg_subscription") == [("0/0",)]


def test_deletions_between_insertions_share_the_scans_of_a_table_without_a_key(pair, monkeypatch):
    pair.both("CREATE TABLE queue (n int); ALTER TABLE queue REPLICA IDENTITY FULL")
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s DISABLE")
    for number in range(40):
        pair.pub(f"INSERT INTO queue VALUES ({number}), ({number}); DELETE FROM queue WHERE n = {number - 2}")
    scans = []

    def find_and_count(finder, probes, x, find=RowFinder.find):
        scans.append(len(probes))
        return find(finder, probes, x)

    monkeypatch.setattr(RowFinder, "find", find_and_count)
    pair.sub("ALTER SUBSCRIPTION s ENABLE")
    pair.assert_same("queue")
    assert sum(scans) == 76
    assert len(scans) < 10


def test_subscription_retries_until_a_missing_column_is_added_to_the_subscriber(pair):
    pair.subscribe()
    pair.pub("ALTER TABLE t ADD w int; INSERT INTO t VALUES (1, 1, 1)")
    pair.until("error_code = '55000' AND error_table = 'public.t' AND lag_seconds > 3")
    pair.sub("ALTER TABLE t ADD w int")
    pair.assert_same("t")


def test_subscription_rejects_a_recreated_slot_until_slot_name_is_set_again(pair):
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s DISABLE")
    pair.until("NOT (SELECT active FROM pg_replication_slots)")
    pair.pub("SELECT pg_drop_replication_slot('s')")
    pair.pub("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    pair.sub("ALTER SUBSCRIPTION s ENABLE")
    pair.until("error LIKE '%is ahead of the subscription'")
    pair.sub("ALTER SUBSCRIPTION s SET (slot_name = 's')")
    pair.until("state = 'streaming'")


def test_interrupted_initial_table_copy_shows_no_rows_and_restarts(pair, monkeypatch):
    monkeypatch.setattr(table_copy, "TRANSACTION_ROWS", 10)
    monkeypatch.setattr(claims, "RUNS_MAX", 1)
    pair.both("CREATE TABLE wide (body text)")
    pair.pub("INSERT INTO wide SELECT repeat('x', 1000) || generate_series(1, 300)")
    pair.sub(CREATE)
    pair.until("(SELECT n_tup_ins > 0 FROM pg_stat_user_tables WHERE relname = 'wide')", step_s=0.001)
    assert pair.sub("TABLE wide") == []
    pair.world.restart(1)
    pair.assert_same("wide")
    assert pair.status("tables_copied, rows_copied") == (2, 300)


def test_disabling_a_subscription_does_not_wait_for_its_blocked_transaction(pair):
    pair.subscribe()
    with closing(pair.world.connect()) as holder:
        holder.execute("INSERT INTO t VALUES (1, 0)")
        pair.pub("INSERT INTO t VALUES (1, 1)")
        pair.until("held_back_by = 'locking rows of table public.t'")
        pair.sub("SET lock_timeout = 100; ALTER SUBSCRIPTION s DISABLE")
    pair.world.wait(2)
    assert pair.sub("TABLE t") == []


@pytest.mark.parametrize(("disabled_rules", "rows"), [(set(), []), ({"X19"}, [(1, 1)])])
def test_x19_job_that_has_not_heard_of_disable_cannot_commit_its_transaction(
    pair, monkeypatch, disabled_rules, rows
):
    """A job on another node learns of DISABLE only later. The second case shows the harm without rule X19."""
    monkeypatch.setattr("txndb.sql.jobs.claims.JobRegistry.restart", lambda self, number: None)
    pair.subscribe()
    with without(disabled_rules):
        with closing(pair.world.connect()) as holder:
            holder.execute("INSERT INTO t VALUES (1, 0)")
            pair.pub("INSERT INTO t VALUES (1, 1)")
            pair.until("held_back_by = 'locking rows of table public.t'")
            pair.sub("ALTER SUBSCRIPTION s DISABLE")
        pair.world.wait(2)
    assert pair.sub("TABLE t") == rows


def test_replicated_truncate_keeps_the_rows_of_a_referencing_table_that_was_copied_later(pair):
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s DISABLE")
    pair.both("CREATE TABLE child (k int REFERENCES t)")
    pair.pub("INSERT INTO t VALUES (9, 9)")
    pair.pub("TRUNCATE t, child; INSERT INTO t VALUES (1, 1); INSERT INTO child VALUES (1)")
    pair.sub("ALTER SUBSCRIPTION s REFRESH PUBLICATION")
    pair.sub("ALTER SUBSCRIPTION s ENABLE")
    pair.assert_same("(t FULL JOIN child USING (k))")


def test_subscriber_does_not_merge_transactions_on_a_table_that_it_publishes_itself(pair):
    pair.pub("INSERT INTO t VALUES (1, 0)")
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s DISABLE; CREATE PUBLICATION onward FOR TABLE t")
    pair.sub("SELECT pg_create_logical_replication_slot('onward', 'test_decoding')")
    for _ in range(5):
        pair.pub("UPDATE t SET v = v + 1")
    pair.sub("ALTER SUBSCRIPTION s ENABLE")
    pair.catch_up()
    assert pair.sub(
        "SELECT count(*) FROM pg_logical_slot_get_changes('onward', NULL, NULL) WHERE data ~ 'UPDATE'"
    ) == [(5,)]


def test_triggers_run_as_the_table_owner_with_an_empty_search_path(pair):
    pair.pub("INSERT INTO t VALUES (1, 1)")
    pair.sub("""
        CREATE ROLE ann; CREATE TABLE log (event text, who text, path text); GRANT ALL ON log TO ann;
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.log VALUES (TG_WHEN || ' ' || TG_OP, current_user, current_schemas(false));
            SET search_path = public;
            RETURN CASE WHEN TG_OP = 'DELETE' THEN OLD ELSE NEW END; END $$;
        CREATE TRIGGER a BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION note();
        CREATE CONSTRAINT TRIGGER b AFTER UPDATE ON t DEFERRABLE FOR EACH ROW EXECUTE FUNCTION note();
        CREATE TRIGGER c AFTER TRUNCATE OR UPDATE ON t EXECUTE FUNCTION note();
        CREATE TRIGGER silent AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION note();
        ALTER TABLE t ENABLE REPLICA TRIGGER a, ENABLE ALWAYS TRIGGER b, ENABLE ALWAYS TRIGGER c;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; ALTER TABLE t OWNER TO ann""")
    pair.subscribe()
    for statement in ("UPDATE t SET v = 2", "DELETE FROM t", "TRUNCATE t"):
        pair.pub(statement)
    pair.assert_same("t")
    events = ["BEFORE INSERT", "BEFORE UPDATE", "AFTER UPDATE", "BEFORE DELETE", "AFTER TRUNCATE"]
    assert pair.sub("TABLE log") == [(event, "ann", "{}") for event in events]


def test_warning_about_a_sequence_has_a_statement_that_needs_no_publisher(pair):
    pair.pub("INSERT INTO t (v) VALUES (1), (2)")
    pair.subscribe()
    hints = []
    url = pair.world.postgres_url

    def disable():
        with psycopg.connect(url, autocommit=True) as connection:
            connection.add_notice_handler(lambda notice: hints.append(notice.message_hint))
            connection.execute("ALTER SUBSCRIPTION s DISABLE")

    pair.world.run(disable)
    (hint,) = hints
    pair.sub(hint.partition("without the publisher: ")[2])
    assert pair.sub("INSERT INTO t (v) VALUES (3) RETURNING k") == [(3,)]


def test_error_about_a_missing_table_says_how_to_subscribe_to_it(pair):
    pair.subscribe()
    pair.pub("CREATE TABLE refunds (k int PRIMARY KEY); INSERT INTO refunds VALUES (1)")
    pair.until("error IS NOT NULL")
    assert "REFRESH PUBLICATION" in str(pair.status("*"))


def test_subscriber_sequences_are_reported_as_behind_until_refresh_sequences(pair):
    pair.pub("INSERT INTO t (v) VALUES (1), (2)")
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s DISABLE")
    assert "is behind column" in str(pair.notices)
    pair.sub("ALTER SUBSCRIPTION s REFRESH SEQUENCES")
    pair.sub("DROP SUBSCRIPTION s")
    assert "is behind column" not in str(pair.notices)
    assert pair.sub("INSERT INTO t (v) VALUES (3) RETURNING k") == [(3,)]
    assert pair.pub("TABLE pg_replication_slots") == []


def test_restored_subscription_neither_consumes_nor_drops_the_slot(pair):
    pair.subscribe()
    pair.sub("BACKUP DATABASE defaultdb INTO 'place'")
    pair.sub("RESTORE DATABASE defaultdb FROM 'place' WITH new_db_name = 'restored'")
    assert pair.sub("SELECT subenabled, subslotname FROM pg_subscription ORDER BY 1") == [
        (False, None),
        (True, "s"),
    ]
    assert pair.refusal("DROP DATABASE restored") == "55006"
    pair.sub("DROP SUBSCRIPTION s", "restored")
    pair.pub("INSERT INTO t VALUES (1, 1)")
    pair.assert_same("t")
    assert "sesame" not in str([pair.sub("TABLE pg_subscription"), pair.sub("SHOW JOBS"), pair.world.story])


@pytest.mark.quick
def test_rejected_subscription_statements_change_neither_the_subscription_nor_its_slot(pair):
    pair.sub("INSERT INTO t VALUES (1, 1); CREATE ROLE ann; CREATE ROLE boss SUPERUSER")
    assert pair.refusal(CREATE) == "55000"
    assert pair.refusal(f"SET ROLE ann; {CREATE}") == "42501"
    for option in ("binary", "streaming", "two_phase", "synchronous_commit = off"):
        assert pair.refusal(f"{CREATE} WITH ({option})") == "0A000"
    assert pair.sub("TABLE pg_subscription") == pair.pub("TABLE pg_replication_slots") == []
    pair.sub(f"{CREATE} WITH (copy_data = false)")
    assert pair.refusal(CREATE.replace(" s ", " other ") + " WITH (slot_name = s)") == "42710"
    assert pair.refusal(f"CANCEL JOB {pair.status('job_id')[0]}") == "42809"
    assert pair.refusal("ALTER SUBSCRIPTION s OWNER TO ann") == "42501"
    pair.sub(
        "ALTER SUBSCRIPTION s OWNER TO boss; ALTER SUBSCRIPTION s CONNECTION 'host=node9 user=root'; DROP TABLE t"
    )
    assert [pair.refusal(f"DROP {what}") for what in ("ROLE boss", "OWNED BY boss", "SUBSCRIPTION s")] == [
        "2BP01",
        "55006",
        "08006",
    ]
    assert pair.status("enabled, tables") == (True, 0)


def test_readers_of_a_reference_table_see_its_copy_and_its_changes(pair):
    pair.both("ALTER TABLE t SET TABLESPACE txndb_reference")
    pair.pub("INSERT INTO t (v) SELECT generate_series(1, 50)")
    assert pair.sub("TABLE t") == []
    pair.subscribe()
    pair.assert_same("t")
    for change in (
        "UPDATE t SET v = -v",
        "DELETE FROM t WHERE k > 9",
        "TRUNCATE t",
        "INSERT INTO t VALUES (1, 1)",
    ):
        pair.pub(change)
        pair.assert_same("t")


@pytest.mark.parametrize("has_trigger", [False, True], ids=["staged", "in one transaction"])
def test_z5_first_copy_outlasts_the_history(has_trigger, monkeypatch):
    monkeypatch.setattr(table_copy, "TRANSACTION_ROWS", 1)
    with SimulatedCluster(nodes=1, limits={"versions": "20s"}) as world:
        pair = Pair(world)
        pair.pub("CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)")
        pair.pub("CREATE PUBLICATION p FOR ALL TABLES")
        pair.sub("CREATE FUNCTION slow(int) RETURNS bool RETURN pg_sleep(30) IS NOT NULL")
        pair.sub("CREATE TABLE t (k int PRIMARY KEY, v int CHECK (slow(k)))")
        if has_trigger:
            pair.sub(
                """CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
                CREATE TRIGGER r BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f();
                ALTER TABLE t ENABLE ALWAYS TRIGGER r"""
            )
        pair.sub(CREATE)
        world.wait(5)
        pair.pub("DELETE FROM t WHERE k = 3")
        world.wait(75)
        assert pair.status("state") != ("streaming",)
        pair.until("state = 'streaming'", step_s=1)
        pair.assert_same("t")
        assert pair.sub("SELECT sync_error_count FROM pg_stat_subscription_stats") == [(0,)]


@pytest.mark.parametrize("published", ["ALL TABLES", "TABLES IN SCHEMA public, cron"])
def test_jobs_of_pg_cron_run_only_on_the_publisher(pair, published):
    pair.pub("CREATE EXTENSION pg_cron")
    pair.sub("CREATE DATABASE standby TEMPLATE postgres", "defaultdb")
    pair.pub(f"DROP PUBLICATION p; CREATE PUBLICATION p FOR {published}")
    pair.sub(CREATE, "standby")
    pair.pub("SELECT cron.schedule('j', '1 second', 'INSERT INTO t DEFAULT VALUES')")
    pair.world.wait(5)
    pair.pub("SELECT cron.alter_job(1, active := false)")
    pair.world.wait(3)
    assert pair.sub("TABLE t ORDER BY k", "standby") == pair.pub("TABLE t ORDER BY k") != []
    assert pair.sub("TABLE cron.job", "standby") == []
    listed = pair.pub("SELECT count(*) FROM pg_publication_tables WHERE schemaname = 'cron'")
    assert listed == [(0 if published == "ALL TABLES" else 3,)]
