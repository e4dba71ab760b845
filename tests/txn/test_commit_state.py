"""Each commit protocol follows the state transitions that the transition table and the documentation specify."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.txn.fakes import run
from txndb.exceptions import InternalError, TxndbError
from txndb.ranges import api
from txndb.sim.run import Request, run_seed
from txndb.txn import state
from txndb.txn.commit import write_set
from txndb.txn.state import TRANSITIONS, CommitProtocol, CommitState, Phase

MANUAL = Path(__file__).parents[2] / "docs/architecture/transactions.md"


def commit(reads, writes, disturb=None):
    """Commit a transaction that reads and writes the given one-letter keys, and return its commit state.

    The key space is split into two ranges at "m".
    """
    states = []

    async def scenario(gateway):
        txn = gateway.begin()
        states.append(txn.attempt.state)
        await txn.get([key.encode() for key in reads])
        for key in writes:
            txn.put(key.encode(), b"1")
        if disturb is not None:
            disturb(gateway)
        with suppress(TxndbError):
            await txn.commit()

    run(scenario)
    states[0].validate()
    return states[0]


def phases_of(commit_state):
    return " ".join(phase for phase, _ in commit_state._history[1:])


@pytest.mark.parametrize(
    ("reads", "writes", "protocol", "phases"),
    [
        ("", "", "read_only", "committed"),
        ("b", "", "read_only", "locking validating committed"),
        ("b", "b", "one_phase", "locking deciding committed"),
        ("", "b", "one_phase", "locking in_doubt committed"),
        ("b", "bp", "parallel", "locking in_doubt commit_wait committed"),
        ("c", "bp", "two_phase", "locking preparing validating deciding committed"),
        ("", "bcd", "staged", "locking preparing validating deciding committed"),
    ],
)
def test_read_and_write_sets_determine_the_commit_protocol(monkeypatch, reads, writes, protocol, phases):
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 2)
    monkeypatch.setattr("txndb.clock.Clock.wait_us_until_past", lambda clock, timestamp: 0)
    final = commit(reads, writes)
    assert (final.protocol, phases_of(final)) == (protocol, phases)
    assert final.is_sealed == bool(writes)


def test_declined_one_phase_commit_is_retried_after_locking_the_written_keys():
    final = commit("", "b", lambda gateway: gateway.holders.script(api.OnePhase, 1, api.Declined()))
    assert phases_of(final) == "locking in_doubt declined restarting locking deciding committed"


def test_commit_outcome_is_unknown_if_the_commit_and_recovery_requests_time_out():
    def silence_anchor(gateway):
        gateway.time_out_next(api.OnePhase, 1)
        gateway.time_out_next(api.Recover, 1)

    assert phases_of(commit("b", "b", silence_anchor)) == "locking deciding unknown"


def test_after_falling_back_to_two_phase_commit_a_transaction_does_not_count_as_possibly_committed():
    commit_state = CommitState()
    commit_state.enter(Phase.LOCKING)
    commit_state.enter(Phase.DECIDING, CommitProtocol.ONE_PHASE)
    assert commit_state.is_sealed
    commit_state.enter(Phase.LOCKING, CommitProtocol.UNCHOSEN)
    commit_state.enter(Phase.PREPARING, CommitProtocol.TWO_PHASE)
    assert not commit_state.is_sealed


@pytest.mark.parametrize(
    "steps",
    [
        "preparing:two_phase deciding:two_phase",
        "in_doubt:one_phase commit_wait:parallel",
        "in_doubt:parallel commit_wait:parallel aborted:parallel",
        "aborted:unchosen locking:unchosen",
    ],
)
def test_validate_rejects_a_transition_missing_from_the_transition_table(steps):
    commit_state = CommitState()
    commit_state.enter(Phase.LOCKING)
    for step in steps.split():
        commit_state.validate()
        phase, protocol = step.split(":")
        commit_state.enter(Phase(phase), CommitProtocol(protocol))
    with pytest.raises(InternalError, match="illegal commit transition"):
        commit_state.validate()


def test_simulator_checks_the_final_commit_state_transition_of_short_transactions(monkeypatch):
    last_step = (Phase.DECIDING, Phase.COMMITTED, CommitProtocol.ONE_PHASE)
    monkeypatch.setattr(state, "_LEGAL_STEPS", state._LEGAL_STEPS - {last_step})
    report, _ = run_seed(Request(seconds=0.5), 1)
    assert "illegal commit transition from DECIDING" in report.violation


def table_rows():
    for sources, target, protocols, cause in TRANSITIONS:
        protocol_names = ", ".join(protocol.name for protocol in protocols)
        if len(protocols) == len(CommitProtocol):
            protocol_names = "any"
        yield f"| {', '.join(source.name for source in sources)} | {target.name} | {protocol_names} | {cause} |"


def test_manual_lists_the_same_commit_state_transitions_as_the_code():
    table = MANUAL.read_text("utf-8").partition("| From | To | Protocol | Cause |\n|---|---|---|---|\n")[2]
    assert table.partition("\n\n")[0].splitlines() == list(table_rows())
