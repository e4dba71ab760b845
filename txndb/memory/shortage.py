"""Decides who gives way when a node runs short of memory or scratch space (rule A5).

A shortage falls on the role that holds the most, and there on its largest holder. If that does not free enough, the
same choice is made again among the rest. Nobody gives way for a request that would be refused all the same.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple, Protocol

from txndb.exceptions import TxndbError

Owner = bytes | int | None
"""A transaction's attempt id, a session's process id, or None for the node's own work."""

Usage = Mapping[Owner, Mapping[str, int]]
"""The bytes that each owner holds, by what they are used for."""

SCRATCH: Final = "temporary files"
"""The only use of scratch space."""


class Readiness(Enum):
    """Whether a holder can be made to give way."""

    ABLE = auto()
    LEAVING = auto()
    """Its statement is already failing, or its session is ending."""
    UNABLE = auto()
    """It must not be disturbed now, as during a sealed commit (rule M7)."""


class Holder(Protocol):
    """A session, as a holder of the node's resources."""

    @property
    def role_id(self) -> int:
        """The id of the login role."""

    def owners(self) -> Iterable[Owner]:
        """Return the names under which the session and its transaction hold anything."""

    def readiness(self) -> Readiness:
        """Return whether the session can give way now."""

    def give_way(self, error: TxndbError, held: Mapping[str, int]) -> None:
        """Fail the running statement with `error`, or end the session if that would not free what it holds."""


@dataclass(eq=False)
class Claim:
    """What one session holds. An owner that belongs to no session has a claim without a holder."""

    holder: Holder | None
    held: Counter[str] = field(default_factory=Counter)
    bytes: int = 0

    def readiness(self) -> Readiness:
        return Readiness.UNABLE if self.holder is None else self.holder.readiness()


class Verdict(NamedTuple):
    """The outcome of a shortage."""

    victims: list[Claim]
    missing_bytes: int
    """What is still missing after the victims, and those who were leaving already, have given way."""
    falls_on_asker: bool = False


def claims_of(usage: Usage, holders: Iterable[Holder]) -> dict[Owner, Claim]:
    """Return the claim to which each owner's bytes belong."""
    of_sessions: dict[Owner, Claim] = {}
    for holder in holders:
        if owners := [owner for owner in holder.owners() if owner in usage]:
            of_sessions |= dict.fromkeys(owners, Claim(holder))
    claims = {owner: of_sessions.get(owner) or Claim(None) for owner in usage}
    for owner, claim in claims.items():
        claim.held.update(usage[owner])
        claim.bytes = claim.held.total()
    return claims


def judge(claims: Iterable[Claim], missing_bytes: int, asker: Claim | None = None) -> Verdict:
    """Choose the claims that give way so that `missing_bytes` become free. `asker` includes what it asks for."""
    by_role: dict[object, list[Claim]] = {}
    totals = Counter[object]()
    for claim in sorted(dict.fromkeys(claims), key=lambda claim: claim.bytes):
        if claim is not asker and claim.readiness() is Readiness.LEAVING:
            missing_bytes -= claim.bytes
        else:
            role = claim if claim.holder is None else claim.holder.role_id
            by_role.setdefault(role, []).append(claim)
            totals[role] += claim.bytes
    victims = []
    while missing_bytes > 0 and totals.total():
        top_role = max(totals, key=totals.__getitem__)
        largest = by_role[top_role].pop()
        if largest is asker:
            return Verdict([], missing_bytes, falls_on_asker=True)
        if largest.readiness() is Readiness.UNABLE:
            break
        victims.append(largest)
        totals[top_role] -= largest.bytes
        missing_bytes -= largest.bytes
    return Verdict(victims, missing_bytes)
