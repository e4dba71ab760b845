"""A simulated client runs each transaction on one connection, and records the correct outcome: `ok`, `fail`, or
`info` if the outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.support.sim.clients import Setting
from txndb.exceptions import OutcomeUnknownError, RetryError, TxndbError, UnavailableError
from txndb.sim.clients import ClientBehavior, ClientOptions
from txndb.sim.seeds import derive
from txndb.workloads.api import RefusedError


def _raise(error: TxndbError) -> Callable[[], None]:
    def hook() -> None:
        raise error

    return hook


@pytest.fixture
def setting() -> Iterator[Setting]:
    made = Setting()
    yield made
    made.loop.dispose()


def test_acknowledged_commit_is_recorded_as_ok(setting: Setting) -> None:
    assert setting.transact() == ["invoke", "ok"]
    assert setting.log == ["login", "BEGIN", "UPDATE", "COMMIT"]
    assert setting.history.ops[-1].value == "done"


def test_transaction_is_retried_on_the_same_connection(setting: Setting) -> None:
    setting.on_statement("UPDATE", _raise(RetryError("lost")))
    setting.on_statement("COMMIT", _raise(RetryError("lost too")))
    assert setting.transact() == ["invoke", "ok"]
    assert setting.log == [
        *("login", "BEGIN", "UPDATE", "ROLLBACK"),
        *("BEGIN", "UPDATE", "COMMIT"),
        *("BEGIN", "UPDATE", "COMMIT"),
    ]


def test_client_records_a_failure_without_reconnecting_if_its_node_crashes_before_commit(
    setting: Setting,
) -> None:
    setting.on_statement("UPDATE", setting.host.kill)
    assert setting.transact() == ["invoke", "fail"]
    assert setting.log == ["login", "BEGIN", "UPDATE"]


def test_client_records_an_unknown_outcome_if_its_node_crashes_during_commit(setting: Setting) -> None:
    setting.on_statement("COMMIT", setting.host.kill)
    assert setting.transact() == ["invoke", "info"]
    assert setting.client.process == 4


@pytest.mark.parametrize(
    ("error", "outcome"), [(OutcomeUnknownError("?"), "info"), (UnavailableError("no quorum"), "fail")]
)
def test_commit_error_determines_whether_the_outcome_is_unknown_or_failed(
    setting: Setting, error: TxndbError, outcome: str
) -> None:
    setting.on_statement("COMMIT", _raise(error))
    assert setting.transact() == ["invoke", outcome]


def test_refused_operation_is_recorded_as_failed_and_keeps_the_connection(setting: Setting) -> None:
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


def test_client_logs_in_again_after_disconnecting(setting: Setting) -> None:
    setting.transact()
    setting.loop.create_task(setting.client.leave())
    setting.transact()
    assert setting.log.count("login") == 2
    assert setting.log.count("close") == 1


def test_client_records_an_unknown_outcome_and_closes_its_session_if_commit_times_out(
    setting: Setting,
) -> None:
    def pause() -> None:
        assert setting.host.incarnation is not None
        setting.host.incarnation.pause()

    setting.on_statement("COMMIT", pause)
    assert setting.transact() == ["invoke", "info"]
    assert setting.host.incarnation is not None
    setting.host.incarnation.resume()
    setting.loop.run_until_us(setting.loop.now_us + 1_000_000)
    assert setting.log[-2:] == ["cancel", "close"]


def test_statement_that_arrives_together_with_the_disconnect_is_not_started(setting: Setting) -> None:
    """Regression for simulator seed 700518: a statement started while its session was closing, which left a
    transaction open forever.
    """
    setting.transact()
    before = list(setting.log)
    assert setting.host.incarnation is not None
    setting.host.incarnation.pause()
    assert setting.transact()[-1] == "fail"
    setting.host.incarnation.resume()
    setting.loop.run_until_us(setting.loop.now_us + 1_000_000)
    assert setting.log == [*before, "cancel", "close"]


def test_session_closes_only_after_its_running_statement_ends(setting: Setting) -> None:
    setting.client.behavior = ClientBehavior(ClientOptions(hang_up=1.0), derive(4, "manners"))
    setting.on_statement("COMMIT", lambda: setting.log.append("committed"))
    setting.transact()
    assert setting.log[-3:] == ["cancel", "committed", "close"]


@pytest.mark.parametrize(("writes", "outcome"), [(True, "info"), (False, "fail")])
def test_interrupted_autocommit_statement_has_an_unknown_outcome_only_if_it_writes(
    setting: Setting, writes: bool, outcome: str
) -> None:
    setting.on_statement("SINGLE", setting.host.kill)
    assert setting.single(writes=writes) == ["invoke", outcome]


def test_client_fails_while_its_gateway_is_down_and_reconnects_later(setting: Setting) -> None:
    setting.host.kill()
    assert setting.transact() == ["invoke", "fail"]
    setting.host.start()
    setting.loop.run_until_us(setting.loop.now_us + 1000)
    assert setting.transact() == ["invoke", "fail", "invoke", "ok"]


def test_unexpected_exception_in_a_statement_is_reported(setting: Setting) -> None:
    def bug() -> None:
        raise KeyError("oops")

    setting.on_statement("UPDATE", bug)
    assert setting.transact() == ["invoke", "fail"]
    assert "KeyError: 'oops'" in setting.loop.problems[0]
