"""The gateway's record of the locks that an attempt (one try of a transaction) holds.

A range identifies the attempt's entry in its lock table by a *token*, and does not know that token after losing the
locks.

Invariant: every span that was read or locked is recorded with the token under which it was locked. A lock that was lost
is therefore noticed, even after its range has split (rules K1 and R3).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import filterfalse
from typing import Final, NamedTuple

from txndb.ids import RangeId, Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.api import LockMark, Span

LockedSpan = tuple[bytes, bytes | None, Token]
"""A locked span as (start, end, token). The end is None for a single key. The token identifies the transaction's entry
in the range's lock table.
"""
Locks = dict[bytes | Span, None]
"""The keys and spans that are locked in one mode, in the order in which they were first locked."""
NO_TOKEN: Final = Token(b"")


class OptimisticPage(NamedTuple):
    """One page of an optimistic scan, which locked only the matching rows instead of all of [start, end).

    The filter (`program`) and the keys that matched are kept, so that the commit can check that no other row matches by
    then.
    """

    start: bytes
    end: bytes
    program: bytes
    matched_keys: frozenset[bytes]


class LockFootprint:
    """The gateway's record of the keys and spans that one try of a transaction has locked, or must recheck at commit.

    This class only keeps the record, and sends no requests.
    """

    __slots__ = ("_tokens", "contended_key", "exclusive", "optimistic_pages", "shared", "spans", "stray_keys")

    def __init__(self) -> None:
        self.spans: list[LockedSpan] = []
        self.exclusive: Locks = {}
        """The exclusive locks, which need not be requested again."""
        self.shared: Locks = {}
        """The shared locks. Only READ COMMITTED records them, because only it releases them at a savepoint."""
        self.optimistic_pages: list[OptimisticPage] = []
        self.stray_keys: dict[bytes, None] = {}
        """Keys in ranges where the transaction may have a lock-table entry although `spans` lists no lock there.

        Such an entry is left by a request that was abandoned or locked nothing, and must be released at the end too.
        """
        self.contended_key = b""
        """The last key for whose lock the attempt had to wait, if any."""
        self._tokens: dict[RangeId, tuple[int, Token]] = {}
        """For each range, the token (id) of the transaction's lock table entry, with the range generation for which it
        was cached.
        """

    def token_for(self, descriptor: RangeDescriptor) -> Token:
        """Return the token that identifies the transaction's locks in a range, or `NO_TOKEN` if it has none there."""
        cached = self._tokens.get(descriptor.range_id)
        if cached is not None and cached[0] == descriptor.generation:
            return cached[1]
        for start, end, token in self.spans:
            reaches_range = start >= descriptor.start if end is None else end > descriptor.start
            if reaches_range and start < descriptor.end:
                self._tokens[descriptor.range_id] = (descriptor.generation, token)
                return token
        return NO_TOKEN

    def add(self, descriptor: RangeDescriptor, token: Token, spans: Iterable[api.Span]) -> None:
        """Record that a range has granted locks on `spans`. `token` identifies the transaction's entry in its lock
        table.
        """
        self._tokens[descriptor.range_id] = (descriptor.generation, token)
        for start, end in spans:
            self.spans.append((start, end, token))

    def add_stray(self, key: bytes) -> None:
        """Note that the range of `key` must be sent a `Release` when the transaction ends, even if no lock is recorded
        there.
        """
        self.stray_keys[key] = None

    def forget_empty_entries(self) -> None:
        """Clear the cache of lock tokens, so that `token_for` finds a token only for ranges where a lock is
        recorded.
        """
        self._tokens.clear()

    def not_exclusive(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the keys that are not known to be locked exclusively."""
        return list(filterfalse(self.exclusive.__contains__, keys))

    def lies_within(self, descriptor: RangeDescriptor) -> bool:
        """Return whether one range contains all locked spans."""
        for start, end, _ in self.spans:
            leaves_range = start >= descriptor.end if end is None else end > descriptor.end
            if leaves_range or start < descriptor.start:
                return False
        return True

    def mark(self) -> LockMark:
        """Return how many locks are recorded so far, so that a savepoint can tell which ones were taken after it."""
        return LockMark(len(self.exclusive), len(self.shared), len(self.spans))
