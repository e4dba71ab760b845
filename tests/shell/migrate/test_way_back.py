"""A cutover promises a way back only if the target's writes will reach the old server."""

import pytest

from tests.support.migrations import LEFTOVERS, migrate, on_newest_postgres, require_locale, sql
from tests.support.waiting import wait_until
from txndb.migrate.cli import INTERRUPTED_EXIT_CODE
from txndb.migrate.migration import Migration

pytestmark = pytest.mark.process

ERRORS = "SELECT 1 FROM pg_stat_subscription_stats WHERE apply_error_count > 0"


@pytest.mark.parametrize("compatibility", ["none", "postgres18"])
def test_way_back_delivers_writes_under_forced_row_security_and_truncations(databases, compatibility):
    source, target = databases
    sql(target, f"ALTER DATABASE db SET txndb.compatibility = {compatibility}")
    for url in databases:
        sql(url, "CREATE ROLE app")
    sql(
        source,
        """CREATE TABLE notes (id int PRIMARY KEY);
        ALTER TABLE notes OWNER TO app, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE TABLE ledger (id int PRIMARY KEY); ALTER TABLE ledger OWNER TO app; REVOKE DELETE ON ledger FROM app;
        CREATE TABLE shops (id int PRIMARY KEY);
        CREATE TABLE sales (shop int REFERENCES shops) PARTITION BY LIST (shop);
        CREATE TABLE sales_1 PARTITION OF sales FOR VALUES IN (1); CREATE TABLE sales_rest PARTITION OF sales DEFAULT;
        INSERT INTO ledger VALUES (1); INSERT INTO shops VALUES (1), (9); INSERT INTO sales VALUES (1), (9)""",
    )
    migrate(source, target, "--yes", "--no-follow")
    migrate(source, target, "--yes", "--cutover", "--way-back")
    for statement in (
        "DELETE FROM ledger",
        "TRUNCATE shops CASCADE",
        "INSERT INTO shops VALUES (1), (2), (3); INSERT INTO sales VALUES (1), (2)",
        "TRUNCATE sales_1",
        "UPDATE sales SET shop = 3",
        "INSERT INTO notes VALUES (1)",
    ):
        sql(target, statement)
    wait_until(lambda: sql(source, "TABLE notes") or sql(source, ERRORS))
    assert sql(source, "SELECT shop, (SELECT count(*) FROM shops), (TABLE ledger) FROM sales") == [
        (3, 3, None)
    ]
    migrate(target, source, "--yes", "--abandon")
    assert sql(source, LEFTOVERS) == sql(target, LEFTOVERS) == []


@on_newest_postgres
def test_way_back_that_would_stop_is_reported_at_the_start_and_refused_before_the_cutover(databases):
    require_locale("en_GB.UTF-8")
    source, target = databases
    sql(
        source,
        """CREATE TABLE webhooks (body json[]); CREATE TABLE keyed (id int PRIMARY KEY, body json);
        CREATE TABLE derived (v int, g int GENERATED ALWAYS AS (-v) STORED PRIMARY KEY);
        CREATE TABLE prices (id int PRIMARY KEY, price money); ALTER DATABASE db SET lc_monetary = 'en_GB.UTF-8'""",
    )
    report = migrate(source, target, "--yes", "--no-follow")
    refusal = migrate(source, target, "--yes", "--cutover", "--way-back", exit_code=1)
    for output in (report, refusal):
        assert "public.webhooks, because it has no key and cannot compare the column body" in output
        assert "public.derived, whose key has a generated column" in output
        assert "cannot read the money values that txndb sends for public.prices" in output
        assert "public.keyed" not in output
    assert sql(target, "SELECT subenabled FROM pg_subscription") == [(True,)]


@on_newest_postgres
def test_failed_repetition_of_a_cutover_keeps_the_way_back_that_is_already_running(databases, monkeypatch):
    source, target = databases
    sql(source, "CREATE TABLE orders (id int PRIMARY KEY)")
    migrate(source, target, "--yes", "--no-follow")
    cutover = source, target, "--yes", "--cutover", "--way-back"

    def interrupt_the_last_step(migration, drop=Migration.drop_subscription):
        if migration.source.side == "source":
            raise KeyboardInterrupt
        drop(migration)

    with monkeypatch.context() as patch:
        patch.setattr(Migration, "drop_subscription", interrupt_the_last_step)
        migrate(*cutover, exit_code=INTERRUPTED_EXIT_CODE)
    sql(source, "INSERT INTO orders VALUES (1)")
    assert "The replication has ended." in migrate(*cutover, exit_code=1)
    assert sql(source, "SELECT subenabled FROM pg_subscription") == [(True,)]
