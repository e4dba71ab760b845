"""Promotion makes a standby writable, and says what it has (rules J21 to J23)."""

from random import Random

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.second_site import (
    FOLLOW,
    INCREMENT,
    SCHEDULE,
    SecondSite,
    bank,
    following,
    following_by_hand,
)
from tests.support.standby import DEMOTE, PROMOTE, code_of, notices_of
from txndb.encoding.keys import KEY_MAX, TABLES
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.ddl.index_data.garbage import collect_garbage
from txndb.sql.executor.sequences.counter import Counter
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

pytestmark = pytest.mark.slow

ROWS = "SELECT * FROM t ORDER BY k"
FORCE = f"{PROMOTE} WITH force"


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def paused(standby):
    standby.at(1, f"PAUSE JOB {standby.state.job_id}")
    return standby


def test_promotion_applies_what_the_location_has_and_reaches_all_nodes():
    standby = paused(following_by_hand(nodes=3))
    waiting = standby.connect(3)
    assert code_of(standby, waiting, "INSERT INTO t (v) VALUES (0)") == "25006"
    ((*_, end_time, _),) = standby.first.at(1, "UPDATE t SET v = 9", INCREMENT)
    standby.first.at(1, "UPDATE t SET v = 10")
    connection = standby.connect(2)
    assert standby.execute(connection, PROMOTE) == [(end_time, False)]
    assert any("the data is complete through 20" in notice.message for notice in notices_of(connection))
    assert standby.state.position_us - UNIX_EPOCH_US == end_time
    assert standby.execute(waiting, "INSERT INTO t (v) VALUES (3)", ROWS) == [(1, 9), (2, 9), (3, 3)]
    standby.first.at(1, INCREMENT)
    standby.wait(3)
    assert standby.at(1, ROWS) == [(1, 9), (2, 9), (3, 3)]
    assert standby.at(1, "SELECT status FROM txndb_internal.jobs WHERE job_type = 'STANDBY'") == [
        ("succeeded",)
    ]
    assert code_of(standby, connection, PROMOTE) == "55000"


@pytest.mark.parametrize("loss", ["is down", "is emptied"])
def test_lost_location_needs_force(loss):
    standby = following_by_hand()
    standby.first.at(1, "UPDATE t SET v = 9")
    standby.apply_increment()
    if loss == "is down":
        standby.bucket.is_down = True
    else:
        standby.files.clear()
    with pytest.raises(TxndbError, match="is not promoted") as caught:
        standby.at(1, PROMOTE)
    assert "WITH force" in caught.value.hint
    assert standby.at(1, "SELECT pg_is_in_recovery()") == [(True,)]
    standby.until(lambda state: state.problem or standby.wait(0.2))
    assert standby.at(1, FORCE, "UPDATE t SET v = v + 1", ROWS) == [(1, 10), (2, 10)]


def test_standby_goes_on_after_a_failed_promotion():
    standby = following_by_hand()
    standby.bucket.is_down = True
    assert code_of(standby, standby.connect(1), PROMOTE) == "58030"
    standby.bucket.heal()
    standby.first.at(1, "UPDATE t SET v = 9")
    standby.apply_increment()
    assert standby.difference() == ""


def test_promotion_is_refused_before_the_first_step():
    standby = SecondSite(bank("BACKUP INTO 'b'"))
    standby.bucket.damaged = {name for name in standby.files if name.endswith(".data")}
    connection = standby.connect(1)
    with pytest.raises(TxndbError, match="is damaged") as caught:
        standby.execute(connection, FOLLOW)
    assert "keeps trying" in caught.value.detail
    assert [code_of(standby, connection, sql) for sql in (PROMOTE, FORCE, ROWS)] == [
        "55000",
        "55000",
        "42P01",
    ]
    standby.bucket.heal()
    standby.until(lambda state: state.position)
    assert standby.execute(connection, FORCE, ROWS) == [(1, 1), (2, 2)]


def test_forced_promotion_abandons_a_step_and_collects_its_rows():
    standby = following_by_hand()

    async def count_keys(kv):
        await collect_garbage(kv)
        return sum([len(page) async for page in kv.snapshot().scan(TABLES, KEY_MAX)])

    before = standby.read(count_keys)
    finishes = []
    gate = standby.hold_requests(
        1, lambda request: isinstance(request, api.FinishIngest) and not finishes.append(1)
    )
    standby.first.at(1, "CREATE TABLE u AS SELECT generate_series(1, 50) AS k", "DELETE FROM t", INCREMENT)
    standby.until(lambda _: finishes)
    standby.at(1, FORCE)
    gate.set()
    assert standby.at(1, "CREATE TABLE u AS SELECT 7 AS k", "TABLE u") == [(7,)]
    oid = "SELECT 'u'::regclass::oid"
    assert standby.at(1, oid) > standby.first.at(1, oid)
    standby.wait(15)
    assert standby.read(count_keys) == before + 1
    assert standby.at(1, "TABLE u") == [(7,)] and standby.at(1, ROWS) == [(1, 1), (2, 2)]


def test_planned_switch_and_the_way_back_lose_nothing():
    second = following(nodes=3)
    first = second.first
    first.at(1, "INSERT INTO t (v) VALUES (3)", DEMOTE)
    connection = second.connect(2)
    assert second.execute(connection, PROMOTE)[0][1] is True
    assert any("no commit is lost" in notice.message for notice in notices_of(connection))
    assert second.at(1, "SELECT v FROM t ORDER BY k") == [(1,), (2,), (3,)]
    second.files.clear()
    second.at(1, "INSERT INTO t (v) VALUES (4)", SCHEDULE)
    rebuilt = SecondSite(first)
    rebuilt.follow_schedule()
    second.at(3, "INSERT INTO t (v) VALUES (5)", DEMOTE)
    assert rebuilt.at(1, PROMOTE)[0][1] is True
    assert rebuilt.at(1, "INSERT INTO t (v) VALUES (6)", "SELECT array_agg(v ORDER BY k)::text FROM t") == [
        ("{1,2,3,4,5,6}",)
    ]


def test_promotion_lists_what_does_not_run_here():
    standby = following_by_hand(
        "CREATE SUBSCRIPTION feed CONNECTION 'host=nowhere user=u' PUBLICATION p WITH (connect = false)",
        "CREATE EXTENSION pg_cron",
        "CREATE TABLE paid (k int)",
    )
    first = standby.first
    assert (
        code_of(first, first.connect(1), "CREATE UNIQUE INDEX CONCURRENTLY broken ON t ((v * 0))") == "23505"
    )
    first.at(1, "SELECT cron.schedule('pay', '1 second', 'INSERT INTO paid VALUES (1)')")
    standby.apply_increment()
    connection = standby.connect(1)
    standby.execute(connection, PROMOTE)
    text = "\n".join(f"{notice.message} {notice.hint}" for notice in notices_of(connection))
    for part in (
        'subscription "feed"',
        'index "broken"',
        "pg_cron starts no jobs",
        "no schedule or replication slot",
    ):
        assert part in text
    assert standby.at(1, "SELECT subenabled, subslotname FROM pg_subscription") == [(False, None)]
    paid = standby.at(1, "SELECT count(*) FROM paid")
    standby.wait(5)
    assert standby.at(1, "SELECT count(*) FROM paid") == paid
    standby.at(1, next(notice for notice in text.splitlines() if "pg_cron" in notice).partition("Run: ")[2])
    standby.wait(5)
    assert standby.at(1, "SELECT count(*) FROM paid") > paid


def test_promotion_can_advance_the_sequences():
    standby = following_by_hand("CREATE SEQUENCE unused START 5", "CREATE SEQUENCE small MAXVALUE 50")
    connection = standby.connect(1)
    for options, code in (
        ("advance_sequences", "22023"),
        ("advance_sequences = 'many'", "22023"),
        ("advance_sequences = 99999999999999999999", "22023"),
        ("force = 'yes'", "42601"),
        ("force, force", "42601"),
        ("quickly", "42601"),
    ):
        assert code_of(standby, connection, f"{PROMOTE} WITH {options}") == code, options
    standby.execute(connection, f"{PROMOTE} WITH advance_sequences = 1000")
    assert [notice.message for notice in notices_of(connection) if "no value left" in notice.message] == [
        'sequence "small" in database "defaultdb" has no value left after advance_sequences'
    ]
    assert standby.at(1, "SELECT nextval('t_k_seq'), nextval('unused')") == [(1003, 1005)]
    assert code_of(standby, connection, "SELECT nextval('small')") == "2200H"


@pytest.mark.quick
def test_skipping_values_equals_drawing_them():
    rng = Random(1)
    for _ in range(500):
        low, high = sorted(rng.sample(range(-20, 20), 2))
        step = rng.choice((-3, -1, 1, 2, 7))
        sequence = SequenceDesc(
            1, 1, 1, "s", start=low, increment=step, min_value=low, max_value=high, cycle=rng.random() < 0.5
        )
        drawn = counter = Counter(rng.randint(low, high), is_called=rng.random() < 0.5)
        count = rng.randrange(1, 60)
        for _ in range(count):
            try:
                drawn = Counter(drawn.next_values(sequence, 1)[0], is_called=True)
            except TxndbError:
                break
        assert counter.after_skipping(sequence, count) == drawn


def test_pg_promote_has_the_arguments_and_results_of_postgresql():
    standby = following_by_hand("CREATE ROLE clerk")
    connection = standby.connect(1)
    assert code_of(standby, standby.connect(1), "SET ROLE clerk", "SELECT pg_promote()") == "42501"
    assert code_of(standby, connection, "SELECT pg_promote(true, 0)") == "22003"
    assert standby.execute(connection, "SELECT pg_promote(NULL)") == [(None,)]
    standby.bucket.is_down = True
    assert code_of(standby, connection, "SELECT pg_promote()") == "58030"
    standby.bucket.heal()
    assert standby.execute(connection, "SELECT pg_promote(wait => true, wait_seconds => 30)") == [(True,)]
    assert standby.execute(connection, "SELECT pg_is_in_recovery()") == [(False,)]
    assert code_of(standby, connection, "SELECT pg_promote()") == "55000"


def test_pg_promote_need_not_wait():
    standby = following_by_hand()
    assert standby.at(1, "SELECT pg_promote(false)") == [(True,)]
    standby.until(lambda state: state.promoted_us)
    assert standby.at(1, "UPDATE t SET v = 0", "SELECT sum(v) FROM t") == [(0,)]


def test_demotion_fails_while_its_last_increment_cannot_be_written():
    standby = following()
    first = standby.first
    first_bucket = first.hosts[0].shared.buckets["b"]
    first_bucket.is_down = True
    with pytest.raises(TxndbError, match="cannot write its last increment"):
        first.at(1, "UPDATE t SET v = 9", DEMOTE)
    first_bucket.heal()
    first.wait(10)
    first.at(1, DEMOTE)
    assert standby.at(1, PROMOTE)[0][1] is True
    assert standby.difference() == ""


@pytest.mark.parametrize("is_paused", [False, True])
def test_standby_is_no_longer_complete_once_it_has_seen_the_switch_called_off(is_paused):
    standby = following()
    standby.first.at(1, DEMOTE)
    standby.until(lambda state: state.is_complete)
    if is_paused:
        paused(standby)
    standby.first.at(1, PROMOTE, "UPDATE t SET v = 9")
    standby.wait(3)
    assert code_of(standby, standby.connect(1), PROMOTE) == "72000"
    assert standby.at(1, FORCE)[0][1] is False


def test_failed_promotion_leaves_a_paused_standby_paused():
    standby = paused(following_by_hand())
    standby.first.at(1, "DELETE FROM t", INCREMENT)
    standby.bucket.is_down = True
    assert code_of(standby, standby.connect(1), PROMOTE) == "58030"
    standby.bucket.heal()
    standby.wait(3)
    assert standby.at(1, "SELECT state FROM txndb_internal.standby") == [("paused",)]
    assert standby.at(1, FORCE, ROWS) == [(1, 1), (2, 2)]


def test_promotion_does_not_pass_over_a_later_full_backup():
    standby = following()
    standby.first.at(1, "PAUSE SCHEDULE continuous", "UPDATE t SET v = 9", "BACKUP INTO 'b'")
    with pytest.raises(TxndbError, match="no increment leads to full backup"):
        standby.at(1, PROMOTE)
    standby.first.at(1, "RESUME SCHEDULE continuous")
    standby.catch_up()
    assert standby.at(1, PROMOTE, ROWS) == [(1, 9), (2, 9)]


@pytest.mark.parametrize("backup", [SCHEDULE, "BACKUP INTO 'b'"])
def test_standby_of_a_standby_reports_the_time_of_the_first_site(backup):
    second = paused(following_by_hand())
    second.files.clear()
    second.wait(2)
    second.at(1, backup)
    third = SecondSite(second.first)
    third.follow_schedule()
    third.wait(2)
    assert third.at(1, PROMOTE) == [(second.state.position_us - UNIX_EPOCH_US, False)]


def test_demotion_with_full_disks_does_not_wait_for_ever():
    standby = following()
    set_free_space(standby.first, 1, 100_000)
    standby.first.wait(3)
    with pytest.raises(TxndbError, match="has not confirmed its last increment"):
        standby.first.at(1, DEMOTE)
    assert standby.at(1, PROMOTE)[0][1] is True


def test_promotion_names_what_depends_on_a_temporary_object():
    standby = following_by_hand(
        "CREATE FUNCTION pg_temp.one(int) RETURNS int IMMUTABLE RETURN 1",
        "CREATE TABLE checked (k int CONSTRAINT odd CHECK (pg_temp.one(k) = 1))",
        "CREATE VIEW sound AS SELECT 't_pkey'::regclass AS index, ARRAY[t] AS rows FROM t",
    )
    connection = standby.connect(1)
    standby.execute(connection, PROMOTE)
    (message,) = (notice.message for notice in notices_of(connection) if "temporary" in notice.message)
    assert message.startswith('"checked" in database "defaultdb"')
    assert standby.at(1, "ALTER TABLE checked DROP CONSTRAINT odd", "TABLE checked") == []
