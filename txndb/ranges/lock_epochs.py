"""The replicated state that says which lock tokens a gateway may still reclaim from a new leader (rule Y2).

A token carries the range's *lock epoch* at the time of its issue. A revocation raises the epoch, and lifts some
gateways' minimum to it. Locks under a revoked token stay valid for as long as a lock table has them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

import msgspec

from txndb.primitives.ids import NodeId, RangeId, Token

_GENERATION_SHIFT: Final = 16
"""A new epoch is at least the descriptor's generation, shifted by this. A forced recovery may lose the epoch, but it
makes the generation leap, so the next epoch is above all earlier ones (rule G13)."""

_WITHOUT_EPOCH: Final = struct.Struct(">QQQ")
_WITH_EPOCH: Final = struct.Struct(">QQQQ")
_ISSUER_BYTES: Final = 16


def make_token(range_id: RangeId, term: int, number: int, epoch: int) -> Token:
    if epoch:
        return Token(_WITH_EPOCH.pack(range_id, term, number, epoch))
    return Token(_WITHOUT_EPOCH.pack(range_id, term, number))


def is_issued_by(token: bytes, range_id: RangeId, term: int) -> bool:
    return token[:_ISSUER_BYTES] == make_token(range_id, term, 0, 0)[:_ISSUER_BYTES]


class LockEpochs(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range's lock epoch and minimums. Nothing is reclaimed in epoch 0, where ranges of old stores begin."""

    current: int = 0
    minimums: tuple[tuple[NodeId, int], ...] = ()
    others_minimum: int = 0

    def minimum_of(self, gateway: NodeId) -> int:
        return dict(self.minimums).get(gateway, self.others_minimum)

    def may_reclaim(self, gateway: NodeId, token: bytes) -> bool:
        """Return whether a new leader would accept this token from the gateway."""
        return 0 < self.minimum_of(gateway) <= int.from_bytes(token[_WITHOUT_EPOCH.size :], "big")

    def revoking(self, gateways: Iterable[NodeId], generation: int) -> LockEpochs:
        """Return the state in which all tokens that these gateways have got so far are revoked."""
        epoch = self._next(generation)
        minimums = dict(self.minimums) | dict.fromkeys(gateways, epoch)
        return LockEpochs(epoch, tuple(sorted(minimums.items())), self.others_minimum or epoch)

    def revoking_all_but(self, spared: Iterable[NodeId], generation: int) -> LockEpochs:
        """Do the same for all other nodes, which may include some that the leader has never heard of."""
        epoch = self._next(generation)
        return LockEpochs(
            epoch, tuple((node, self.minimum_of(node) or epoch) for node in sorted(spared)), epoch
        )

    def merged_with(self, other: LockEpochs, generation: int) -> LockEpochs:
        """Return the state of a merged range, in which the tokens of both halves are revoked."""
        highest = LockEpochs(max(self.current, other.current))
        return highest.revoking_all_but((), generation) if highest.current else highest

    def _next(self, generation: int) -> int:
        return max(self.current + 1, generation << _GENERATION_SHIFT)


NO_EPOCHS: Final = LockEpochs()
FIRST_EPOCHS: Final = LockEpochs(current=1, others_minimum=1)
