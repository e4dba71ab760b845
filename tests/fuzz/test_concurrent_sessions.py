"""Random concurrent sessions get results that are also possible on PostgreSQL 18. See `concurrent/`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.fuzz.concurrent import judge, orders
from tests.fuzz.concurrent.cluster import run_script
from tests.fuzz.concurrent.generate import generate
from tests.fuzz.concurrent.oracle import Oracle, connect
from tests.fuzz.concurrent.script import (
    READ_COMMITTED,
    REPEATABLE_READ,
    SERIALIZABLE,
    Event,
    History,
    Reply,
    Script,
    Step,
)
from tests.fuzz.concurrent.trial import Trial
from tests.support.fuzz.budget import seeds


@pytest.fixture(scope="module")
def oracle(postgres_url: str) -> Iterator[Oracle]:
    with connect(postgres_url) as connected:
        yield connected


@pytest.mark.fuzz
def test_random_concurrent_sessions_match_postgresql(oracle: Oracle) -> None:
    kinds = set()
    for seed in seeds(15):
        trial = Trial(oracle, generate(seed))
        if trial.verdict.failure:
            pytest.fail(f"seed {seed}: {trial.shrunk()}", pytrace=False)
        kinds.add(trial.verdict.kind)
    assert kinds >= {judge.SERIAL, judge.SAME, judge.MIGRATED}


def test_join_does_not_pause_for_a_row_that_has_no_partner(oracle: Oracle) -> None:
    assert not Trial(oracle, generate(11026)).verdict.failure


def test_replay_takes_the_row_locks_that_a_restart_keeps(
    oracle: Oracle, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(orders, "REPLAYS_MAX", 40)  # The search without those locks is in vain.
    assert Trial(oracle, generate(12091)).verdict.kind == judge.KEPT_LOCKS


def test_replay_lets_a_migration_pass_a_finished_query(
    oracle: Oracle, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(orders, "REPLAYS_MAX", 40)
    assert Trial(oracle, generate(142)).verdict.kind == judge.MIGRATED


def test_same_fuzzer_seed_produces_the_same_statements_replies_and_timings() -> None:
    assert run_script(generate(1)) == run_script(generate(1))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
def test_concurrent_sessions_get_the_same_replies_without_shortcuts(seed: int) -> None:
    histories = [run_script(replace(generate(seed), has_shortcuts=setting)) for setting in (True, False)]
    assert [history.failure for history in histories] == ["", ""]
    with_shortcuts, without = (
        [(event.step, event.reply) for event in history.events] for history in histories
    )
    assert with_shortcuts == without


@pytest.mark.parametrize(
    ("canary", "seed", "level"),
    [
        ("K11", 138, READ_COMMITTED),
        ("D11", 188, READ_COMMITTED),
        ("D11-parent", 214, READ_COMMITTED),
        ("D11", 188, REPEATABLE_READ),
    ],
)
def test_fuzzer_detects_a_deliberately_injected_bug(
    oracle: Oracle, canary: str, seed: int, level: str
) -> None:
    script = replace(generate(seed), isolation=level, other_levels=())
    assert Trial(oracle, script, [canary]).verdict.kind == judge.FAILED
    assert not Trial(oracle, script).verdict.failure


def test_shrinker_reduces_a_failing_fuzzer_script_to_two_transactions(oracle: Oracle) -> None:
    trial = Trial(oracle, generate(214), ["D11-parent"])
    shrunk = trial.shrunk(tries=12)
    assert shrunk.verdict.failure.startswith("A constraint is violated")
    assert len(shrunk.script.steps) < len(trial.script.steps)
    assert len({step.transaction for step in shrunk.script.steps}) == 2


def _failure(oracle: Oracle, isolation: str, *statements: tuple[str, str, Reply]) -> str:
    """Check a made-up history against PostgreSQL, and return the checker's failure message, or "" if it accepts it.

    Each of `statements` is (session, SQL, txndb's supposed reply). Sessions "a" and "b" each run one transaction, and
    no statement waits for a lock.
    """
    script = Script(
        isolation=isolation,
        nodes=(1, 1),
        tables=("CREATE TABLE t (k int PRIMARY KEY)",),
        extras=("INSERT INTO t VALUES (1), (2)",),
        splits=(),
        violations=(),
        final_queries=(),
        steps=(),
    )
    failed = {session for session, _, reply in statements if reply.sqlstate}
    begins = [(session, "BEGIN", Reply(tag="BEGIN")) for session in "ab"]
    commits = [(session, "COMMIT", Reply(tag="COMMIT")) for session in "ab" if session not in failed]
    history = History()
    for second, (session, sql, reply) in enumerate([*begins, *statements, *commits]):
        start_us = second * 1_000_000
        history.events.append(Event(Step(session, ord(session), sql), reply, start_us, start_us + 1))
    return judge.judge(oracle, script, history).failure


def test_history_checker_accepts_write_skew_at_read_committed_but_not_at_serializable(oracle: Oracle) -> None:
    skew = [
        (session, f"DELETE FROM t WHERE k = {key} AND (SELECT count(*) FROM t) = 2", Reply(tag="DELETE 1"))
        for key, session in enumerate("ab", 1)
    ]
    assert not _failure(oracle, READ_COMMITTED, *skew)
    assert _failure(oracle, SERIALIZABLE, *skew).startswith(judge.NO_ORDER)


@pytest.mark.parametrize(
    ("sql", "reply", "expected"),
    [
        ("DELETE FROM t WHERE k = 1", Reply(tag="DELETE 0"), "still waits"),
        ("INSERT INTO t VALUES (1)", Reply("23505"), "after a COMMIT it accepts"),
        (
            "SELECT k FROM t WHERE true ORDER BY k FOR UPDATE SKIP LOCKED",
            Reply.of_rows("SELECT 1", [[1]]),
            "SELECT 0",
        ),
        ("COMMIT", Reply("40P01"), "no documented cause"),
        ("COMMIT", Reply("40001"), "no documented cause"),
    ],
)
def test_checker_rejects_replies_that_are_impossible_during_an_uncommitted_delete(
    oracle: Oracle, sql: str, reply: Reply, expected: str
) -> None:
    delete = ("a", "DELETE FROM t WHERE k = 1", Reply(tag="DELETE 1"))
    assert expected in _failure(oracle, READ_COMMITTED, delete, ("b", sql, reply))
