"""The commit state machine of an attempt (one try of a transaction): its commit protocol, and its current phase.

`TRANSITIONS` lists every legal step. The manual shows the same table (docs/architecture/transactions.md), and the
simulator checks the history of every attempt against it.
"""

from __future__ import annotations

import enum
from itertools import pairwise
from typing import Final, NamedTuple

from txndb.exceptions import InternalError


class CommitProtocol(enum.StrEnum):
    """The protocols by which a transaction can commit."""

    UNCHOSEN = enum.auto()
    """The commit has not chosen a protocol yet."""
    READ_ONLY = enum.auto()
    """The transaction wrote nothing, so its commit only checks that it still holds its read locks."""
    ONE_PHASE = enum.auto()
    """All locks are in one range, and one log entry holds the writes and the outcome (rule M2)."""
    PARALLEL = enum.auto()
    """Parallel commit: the transaction is committed as soon as all ranges have applied its prepares (rule M8).

    It is used only if no read has to be validated.
    """
    TWO_PHASE = enum.auto()
    """Two-phase commit: the transaction prepares its writes, validates its reads, and then records the decision in the
    range of one written key (its anchor).
    """
    STAGED = enum.auto()
    """Two-phase commit for a large transaction, whose writes are sent to the ranges in several requests.

    Readers start to wait for the transaction only when all those writes are stored (rule M3).
    """


class Phase(enum.StrEnum):
    """How far a transaction has come toward committing. COMMITTED, ABORTED and UNKNOWN are final."""

    ACTIVE = enum.auto()
    LOCKING = enum.auto()
    PREPARING = enum.auto()
    VALIDATING = enum.auto()
    DECIDING = enum.auto()
    IN_DOUBT = enum.auto()
    COMMIT_WAIT = enum.auto()
    DECLINED = enum.auto()
    RESTARTING = enum.auto()
    COMMITTED = enum.auto()
    ABORTED = enum.auto()
    UNKNOWN = enum.auto()


class Transition(NamedTuple):
    """A legal change of a commit's phase, from any of `sources` to `target`. Afterwards the commit protocol must be one
    of `protocols`.
    """

    sources: tuple[Phase, ...]
    target: Phase
    protocols: tuple[CommitProtocol, ...]
    cause: str


_DECIDED_AT_ANCHOR: Final = (CommitProtocol.TWO_PHASE, CommitProtocol.STAGED)
_SMALL: Final = (CommitProtocol.ONE_PHASE, CommitProtocol.PARALLEL, CommitProtocol.TWO_PHASE)
_WRITING: Final = (*_SMALL, CommitProtocol.STAGED)

TRANSITIONS: Final = (
    Transition(
        sources=(Phase.ACTIVE,),
        target=Phase.LOCKING,
        protocols=(CommitProtocol.UNCHOSEN,),
        cause="The commit starts, and takes the write locks that its own requests cannot take.",
    ),
    Transition(
        sources=(Phase.LOCKING,),
        target=Phase.VALIDATING,
        protocols=(CommitProtocol.READ_ONLY,),
        cause="The attempt has written nothing.",
    ),
    Transition(
        sources=(Phase.ACTIVE, Phase.VALIDATING),
        target=Phase.COMMITTED,
        protocols=(CommitProtocol.READ_ONLY,),
        cause="The attempt has read nothing, or its reads are valid.",
    ),
    Transition(
        sources=(Phase.LOCKING,),
        target=Phase.DECIDING,
        protocols=(CommitProtocol.ONE_PHASE,),
        cause="The 1PC is sent with a lock token, so a refusal also holds for any delayed duplicate.",
    ),
    Transition(
        sources=(Phase.DECIDING,),
        target=Phase.LOCKING,
        protocols=(CommitProtocol.UNCHOSEN,),
        cause="The range has split, and the 1PC was certainly not proposed.",
    ),
    Transition(
        sources=(Phase.LOCKING,),
        target=Phase.IN_DOUBT,
        protocols=(CommitProtocol.ONE_PHASE, CommitProtocol.PARALLEL),
        cause="A 1PC without a token, or the parallel prepares, are sent. They may commit even if one fails.",
    ),
    Transition(
        sources=(Phase.IN_DOUBT,),
        target=Phase.COMMIT_WAIT,
        protocols=(CommitProtocol.PARALLEL,),
        cause="All prepares are applied. The attempt is committed, but its anchor has not recorded that.",
    ),
    Transition(
        sources=(Phase.LOCKING,),
        target=Phase.PREPARING,
        protocols=_DECIDED_AT_ANCHOR,
        cause="The prepares are sent.",
    ),
    Transition(
        sources=(Phase.PREPARING,),
        target=Phase.VALIDATING,
        protocols=_DECIDED_AT_ANCHOR,
        cause="Every participant has returned its bound.",
    ),
    Transition(
        sources=(Phase.VALIDATING,),
        target=Phase.DECIDING,
        protocols=_DECIDED_AT_ANCHOR,
        cause="The reads are valid, and the decision is sent.",
    ),
    Transition(
        sources=(Phase.PREPARING, Phase.DECIDING, Phase.IN_DOUBT),
        target=Phase.DECLINED,
        protocols=_SMALL,
        cause="A request could not take its locks, or a 1PC found a key that must be absent or a changed range.",
    ),
    Transition(
        sources=(Phase.DECLINED,),
        target=Phase.RESTARTING,
        protocols=_SMALL,
        cause="The anchor has recorded the abort, and the prepared writes are being dropped.",
    ),
    Transition(
        sources=(Phase.RESTARTING,),
        target=Phase.LOCKING,
        protocols=(CommitProtocol.UNCHOSEN,),
        cause="The successor has taken over the locks, and waits for the missing ones.",
    ),
    Transition(
        sources=(Phase.PREPARING, Phase.DECIDING, Phase.IN_DOUBT, Phase.COMMIT_WAIT, Phase.DECLINED),
        target=Phase.COMMITTED,
        protocols=_WRITING,
        cause="A range reports the recorded commit, or the timestamp of a parallel commit has passed.",
    ),
    Transition(
        sources=(Phase.DECIDING, Phase.IN_DOUBT, Phase.COMMIT_WAIT, Phase.DECLINED),
        target=Phase.UNKNOWN,
        protocols=_WRITING,
        cause="The anchor does not answer or no longer has the outcome, or the gateway is stopping.",
    ),
    Transition(
        sources=(
            Phase.ACTIVE,
            Phase.LOCKING,
            Phase.PREPARING,
            Phase.VALIDATING,
            Phase.DECIDING,
            Phase.IN_DOUBT,
            Phase.DECLINED,
            Phase.RESTARTING,
        ),
        target=Phase.ABORTED,
        protocols=tuple(CommitProtocol),
        cause="The attempt was rolled back or has failed, and no request can still commit it.",
    ),
)

_LEGAL_STEPS: Final = frozenset(
    (source, transition.target, protocol)
    for transition in TRANSITIONS
    for source in transition.sources
    for protocol in transition.protocols
)
_FINAL: Final = frozenset({Phase.COMMITTED, Phase.ABORTED, Phase.UNKNOWN})
_SEALING: Final = frozenset({Phase.DECIDING, Phase.IN_DOUBT})
_ANCHOR_DECIDES: Final = frozenset({Phase.IN_DOUBT, Phase.COMMIT_WAIT, Phase.DECLINED})
_INITIAL: Final = (Phase.ACTIVE, CommitProtocol.UNCHOSEN)


class CommitState:
    """The commit protocol and phase of one try of a transaction, and the history of both. Only `enter` changes them."""

    __slots__ = ("_history", "phase", "protocol")

    def __init__(self) -> None:
        self.phase, self.protocol = _INITIAL
        self._history: list[tuple[Phase, CommitProtocol]] = [_INITIAL]

    def enter(self, phase: Phase, protocol: CommitProtocol | None = None) -> None:
        """Move to a phase, and change the commit protocol if one is given.

        This does not check that the step is legal, because an error here could tell a client that a committed
        transaction has failed. `validate` checks the steps afterwards.
        """
        self.phase = phase
        if protocol is not None:
            self.protocol = protocol
        self._history.append((phase, self.protocol))

    @property
    def has_ended(self) -> bool:
        """Whether the transaction has reached a final phase. It may still be releasing its locks."""
        return self.phase in _FINAL

    @property
    def is_in_doubt(self) -> bool:
        """Whether the transaction may commit even if one of its requests has failed.

        The outcome must then be asked of the range that records it (that of the anchor key).
        """
        return self.phase in _ANCHOR_DECIDES

    @property
    def may_have_committed(self) -> bool:
        """Whether a request that can commit the transaction has been sent, and the outcome is not known yet."""
        return self.is_in_doubt or self.phase is Phase.DECIDING

    @property
    def relies_on_locks(self) -> bool:
        """Whether a running attempt still needs its locks, because it is not yet prepared and validated (rule Y4)."""
        if self.phase is Phase.DECIDING:
            return self.protocol is CommitProtocol.ONE_PHASE
        return self.phase is not Phase.COMMIT_WAIT

    @property
    def is_sealed(self) -> bool:
        """Whether a request that can commit the transaction has been sent under the current commit protocol.

        From then on, the client must not be told that the transaction aborted just because it was canceled, or was
        wounded (told to abort) by an older one (rule M7).
        """
        for phase, protocol in reversed(self._history):
            if protocol is not self.protocol:
                break
            if phase in _SEALING:
                return True
        return False

    def validate(self) -> None:
        """Raise `InternalError` if the attempt has taken a step that `TRANSITIONS` does not list."""
        for (source, old_protocol), (target, protocol) in pairwise(self._history):
            keeps_protocol = old_protocol is protocol or CommitProtocol.UNCHOSEN in (old_protocol, protocol)
            if not keeps_protocol or (source, target, protocol) not in _LEGAL_STEPS:
                raise InternalError(
                    f"illegal commit transition from {source.name} ({old_protocol.name})"
                    f" to {target.name} ({protocol.name})"
                )
