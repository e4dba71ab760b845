"""The phases of a transaction block."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.sql.harness import Database, error_of, run_async
from txndb.exceptions import InternalError
from txndb.sql.session.blocks.block_state import TRANSITIONS, BlockPhase, BlockState

MANUAL = Path(__file__).parents[3] / "docs/architecture/sql.md"
ERROR = "SELECT 1 / 0"
WRITE = "INSERT INTO t VALUES (1)"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statements", "phase"),
    [
        (["SELECT * FROM t"], BlockPhase.READING),
        ([WRITE], BlockPhase.ACTIVE),
        ([ERROR], BlockPhase.ABORTED),
        (["SAVEPOINT s", ERROR, ERROR], BlockPhase.FAILED),
        (["SAVEPOINT s", ERROR, ERROR, "ROLLBACK TO s"], BlockPhase.READING),
        (["SAVEPOINT s", WRITE, ERROR, "ROLLBACK TO s"], BlockPhase.ACTIVE),
        (["SAVEPOINT s", ERROR, "COMMIT"], BlockPhase.ABORTED),
        ([WRITE, "COMMIT"], BlockPhase.ENDED),
        (["ROLLBACK"], BlockPhase.ENDED),
    ],
)
def test_statements_move_a_block_through_its_phases(statements, phase):
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t (a int)")
        await session.execute("BEGIN")
        state = session.transactions.current.state
        for sql in statements:
            await (error_of(session, sql) if sql == ERROR else session.execute(sql))
        assert state.phase is phase

    run_async(run())


def test_aborted_block_cannot_recover():
    state = BlockState(may_yield=True)
    state.fail(may_recover=False)
    state.fail(may_recover=True)
    with pytest.raises(InternalError, match="from ABORTED to READING"):
        state.recover()


def test_manual_lists_the_same_transitions_as_the_code():
    table = MANUAL.read_text("utf-8").partition("| Phase | Meaning | Next phases |\n|---|---|---|\n")[2]
    cells = [line.split("|") for line in table.partition("\n\n")[0].splitlines()]
    assert {row[1].strip(): row[3].strip() for row in cells} == {
        phase.name: ", ".join(target.name for target in targets) or "none"
        for phase, targets in TRANSITIONS.items()
    }
