"""What a simulated client claims to know: ok, fail or info, and never a transaction over two connections."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.support.sim.clients import Setting
from txndb.errors import OutcomeUnknownError, RetryError, TxndbError, UnavailableError
from txndb.sim.clients import ClientBehavior, ClientOptions
from txndb.sim.seeds import derive
from txndb.workloads.api import RefusedError


def _raise(error: TxndbError) -> Callable[[], None]:
    def happen() -> None:
        raise error

    return happen


@pytest.fixture
def setting() -> Iterator[Setting]:
    made = Setting()
    yield made
    made.loop.dispose()


def test_an_acknowledged_commit_is_ok(setting: Setting) -> None:
    assert setting.transact() == ["invoke", "ok"]
    assert setting.log == ["login", "BEGIN", "UPDATE", "COMMIT"]
    assert setting.history.ops[-1].value == "done"


def test_a_lost_transaction_is_replayed_on_the_same_connection(setting: Setting) -> None:
    setting.happen("UPDATE", _raise(RetryError("lost")))
    setting.happen("COMMIT", _raise(RetryError("lost too")))
    assert setting.transact() == ["invoke", "ok"]
    assert setting.log == [
        *("login", "BEGIN", "UPDATE", "ROLLBACK"),
        *("BEGIN", "UPDATE", "COMMIT"),
        *("BEGIN", "UPDATE", "COMMIT"),
    ]


def test_a_crash_before_commit_is_a_failure_and_nothing_runs_on_another_connection(setting: Setting) -> None:
    setting.happen("UPDATE", setting.host.kill)
    assert setting.transact() == ["invoke", "fail"]
    assert setting.log == ["login", "BEGIN", "UPDATE"]


def test_a_crash_during_commit_is_unknown_and_retires_the_process(setting: Setting) -> None:
    setting.happen("COMMIT", setting.host.kill)
    assert setting.transact() == ["invoke", "info"]
    assert setting.client.process == 4


@pytest.mark.parametrize(
    ("error", "outcome"), [(OutcomeUnknownError("?"), "info"), (UnavailableError("no quorum"), "fail")]
)
def test_the_nodes_word_on_a_commit_is_believed(setting: Setting, error: TxndbError, outcome: str) -> None:
    setting.happen("COMMIT", _raise(error))
    assert setting.transact() == ["invoke", outcome]


def test_a_refusal_is_a_failure_and_the_connection_stays(setting: Setting) -> None:
    async def refuse() -> None:
        await setting.client.transaction(setting._work)
        raise RefusedError("nothing to do")

    for _ in range(2):
        task = setting.loop.create_task(setting.client.operation("f", "k", "v", refuse))
        setting.loop.run_until_us(setting.loop.now_us + 1_000_000)
        assert task.result() is False
    assert [op.type for op in setting.history.ops] == ["invoke", "fail"] * 2
    assert setting.log.count("login") == 1
    assert setting.client.operations_ok == 2


def test_a_client_that_leaves_logs_in_anew(setting: Setting) -> None:
    setting.transact()
    setting.loop.create_task(setting.client.leave())
    setting.transact()
    assert setting.log.count("login") == 2
    assert setting.log.count("close") == 1


def test_a_hanging_commit_is_given_up_as_unknown_and_hung_up(setting: Setting) -> None:
    def pause() -> None:
        assert setting.host.incarnation is not None
        setting.host.incarnation.pause()

    setting.happen("COMMIT", pause)
    assert setting.transact() == ["invoke", "info"]
    assert setting.host.incarnation is not None
    setting.host.incarnation.resume()
    setting.loop.run_until_us(setting.loop.now_us + 1_000_000)
    assert setting.log[-2:] == ["cancel", "close"]


def test_what_arrives_together_with_the_hang_up_is_not_begun(setting: Setting) -> None:
    """Seed 700518: it was begun beside the end of its session, whose transaction nobody ended then."""
    setting.transact()
    before = list(setting.log)
    assert setting.host.incarnation is not None
    setting.host.incarnation.pause()
    assert setting.transact()[-1] == "fail"
    setting.host.incarnation.resume()
    setting.loop.run_until_us(setting.loop.now_us + 1_000_000)
    assert setting.log == [*before, "cancel", "close"]


def test_a_session_ends_after_what_runs(setting: Setting) -> None:
    setting.client.behavior = ClientBehavior(ClientOptions(hang_up=1.0), derive(4, "manners"))
    setting.happen("COMMIT", lambda: setting.log.append("committed"))
    setting.transact()
    assert setting.log[-3:] == ["cancel", "committed", "close"]


@pytest.mark.parametrize(("writes", "outcome"), [(True, "info"), (False, "fail")])
def test_a_single_statement_under_way_is_unknown_only_if_it_writes(
    setting: Setting, writes: bool, outcome: str
) -> None:
    setting.happen("SINGLE", setting.host.kill)
    assert setting.single(writes=writes) == ["invoke", outcome]


def test_a_client_without_a_gateway_fails_and_comes_back(setting: Setting) -> None:
    setting.host.kill()
    assert setting.transact() == ["invoke", "fail"]
    setting.host.start()
    setting.loop.run_until_us(setting.loop.now_us + 1000)
    assert setting.transact() == ["invoke", "fail", "invoke", "ok"]


def test_a_bug_in_a_statement_is_a_problem_of_the_run(setting: Setting) -> None:
    def bug() -> None:
        raise KeyError("oops")

    setting.happen("UPDATE", bug)
    assert setting.transact() == ["invoke", "fail"]
    assert "KeyError: 'oops'" in setting.loop.problems[0]
