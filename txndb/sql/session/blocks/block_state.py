"""The state machine of a session's transaction block. docs/architecture/sql.md shows the same table."""

from __future__ import annotations

import enum
from typing import Final

from txndb.exceptions import InternalError
from txndb.exceptions.retry_causes import RetryCause
from txndb.sql.session.shared.abort_causes import AbortCause, abort_cause


class BlockPhase(enum.StrEnum):
    """What a transaction block can still do."""

    READING = enum.auto()
    """It may write, but has begun no statement that writes or locks. So it may yield its locks (rule K10)."""
    ACTIVE = enum.auto()
    """It has begun such a statement, or it can never yield, as a snapshot or the transaction of a batch."""
    FAILED = enum.auto()
    """A statement has failed. ROLLBACK TO can return to the earlier phase, and other statements fail with 25P02."""
    ABORTED = enum.auto()
    """It has failed without a savepoint, or has lost a lock. It is rolled back, and only awaits its end (rule K7)."""
    ENDED = enum.auto()
    """It has committed or rolled back without having failed."""


TRANSITIONS: Final = {
    BlockPhase.READING: (BlockPhase.ACTIVE, BlockPhase.FAILED, BlockPhase.ABORTED, BlockPhase.ENDED),
    BlockPhase.ACTIVE: (BlockPhase.FAILED, BlockPhase.ABORTED, BlockPhase.ENDED),
    BlockPhase.FAILED: (BlockPhase.READING, BlockPhase.ACTIVE, BlockPhase.ABORTED),
    BlockPhase.ABORTED: (),
    BlockPhase.ENDED: (BlockPhase.ABORTED,),
}
"""The phases that may follow each phase. An error can still arrive while a block that has ended is being detached."""


class ReadMode(enum.Enum):
    """How a transaction's queries read, which follows from its isolation level."""

    SERIALIZABLE = enum.auto()
    """A read-write transaction locks what it reads. A read-only one has a snapshot from its first read on."""
    SNAPSHOT_PER_STATEMENT = enum.auto()
    """At READ COMMITTED, each statement reads a snapshot of its own (rule K11)."""
    ONE_SNAPSHOT = enum.auto()
    """Under snapshot isolation, all statements read the snapshot that the first query takes (rule I1)."""


class BlockState:
    """The phase of a transaction block. Every statement reads the two flags, which follow from the phase."""

    __slots__ = (
        "_before_failure",
        "abort_cause",
        "has_failed",
        "has_only_read",
        "phase",
        "read_mode",
        "reads_past",
    )

    def __init__(self, *, may_yield: bool) -> None:
        self.phase = self._before_failure = BlockPhase.READING if may_yield else BlockPhase.ACTIVE
        self.has_failed = False
        self.has_only_read = may_yield
        self.read_mode = ReadMode.SERIALIZABLE
        self.reads_past = False
        """Whether the catalog and the rows are those of a past time, to which today's privileges apply (rule S2)."""
        self.abort_cause: AbortCause | RetryCause | None = None
        """The cause of the error from which the transaction has not recovered, if any."""

    @property
    def is_aborted(self) -> bool:
        return self.phase is BlockPhase.ABORTED

    def begin_writing(self) -> None:
        self._enter(BlockPhase.ACTIVE)

    def note_error(self, error: BaseException) -> None:
        """Record an error for the count of aborts. Only the first counts, because later ones follow from it."""
        self.abort_cause = self.abort_cause or abort_cause(error)

    def fail(self, *, may_recover: bool) -> None:
        """Record an error. `may_recover` means that a savepoint could undo its cause."""
        if not may_recover or self.phase in (BlockPhase.ABORTED, BlockPhase.ENDED):
            self._enter(BlockPhase.ABORTED)
        elif not self.has_failed:
            self._before_failure = self.phase
            self._enter(BlockPhase.FAILED)

    def recover(self) -> None:
        """Record a rollback to a savepoint."""
        self.abort_cause = None
        if self.has_failed:
            self._enter(self._before_failure)

    def end(self) -> None:
        self._enter(BlockPhase.ABORTED if self.has_failed else BlockPhase.ENDED)

    def _enter(self, phase: BlockPhase) -> None:
        if phase is not self.phase and phase not in TRANSITIONS[self.phase]:
            raise InternalError(f"a transaction block cannot go from {self.phase.name} to {phase.name}")
        self.phase = phase
        self.has_failed = phase is BlockPhase.FAILED or phase is BlockPhase.ABORTED
        self.has_only_read = phase is BlockPhase.READING
