"""The names of backups, and the paths through those of a continuous schedule (rule J18).

    TIME-RANDOM                a backup that names its base in its manifest
    TIME-RANDOM-HISTORY-SPAN   a *link*: a backup of a continuous schedule, which covers SPAN microseconds up to TIME

HISTORY is a short hash of the history's name, and a full backup's SPAN is 0. So a listing alone shows which increments
lead from one time to another, and an increment can be replaced without a change to those after it.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from txndb.primitives.ids import Timestamp, make_timestamp, physical_us

NAME: Final = re.compile(r"(\d{8}T\d{6}\.\d{6}Z)-[0-9a-f]{8}(?:-([0-9a-f]{8})-(\d{1,18}))?")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


class HistoryName(msgspec.Struct, frozen=True):
    """Names one cluster's life between forced recoveries and promotions (rule J18)."""

    cluster: str
    began_us: int

    @property
    def tag(self) -> str:
        """The part of a link's name that stands for this history."""
        return hashlib.sha256(f"{self.cluster} {self.began_us}".encode()).hexdigest()[:8]


class Link(NamedTuple):
    """What the name of a continuous schedule's backup tells."""

    at: int
    since: int
    tag: str
    name: str

    @property
    def is_full(self) -> bool:
        return self.since == self.at


def name_prefix(at: int) -> str:
    """Return the prefix of the name of a backup taken at time `at`."""
    return f"{_EPOCH + timedelta(microseconds=physical_us(Timestamp(at))):%Y%m%dT%H%M%S.%f}Z"


def link_name(history: HistoryName, since: int, at: int, random: bytes) -> str:
    """Return the name of a link. Both timestamps are whole microseconds."""
    return f"{name_prefix(at)}-{random.hex()}-{history.tag}-{physical_us(Timestamp(at - since))}"


def parse_link(name: str) -> Link | None:
    parts = NAME.fullmatch(name)
    if parts is None or parts[2] is None:
        return None
    try:
        at_us = (datetime.fromisoformat(parts[1]) - _EPOCH) // _MICROSECOND
    except ValueError:
        return None
    return Link(make_timestamp(at_us), make_timestamp(at_us - int(parts[3])), parts[2], name)


def links_among(names: Iterable[str], history: HistoryName | None = None) -> list[Link]:
    """Return the links of one history, or of all, in the order of their ends."""
    tag = history and history.tag
    return sorted(link for link in map(parse_link, names) if link and tag in (None, link.tag))


def is_increment_name(name: str) -> bool:
    """Whether a name is that of a continuous schedule's increment, which a merge may replace at any time."""
    parts = NAME.fullmatch(name)
    return parts is not None and parts[3] not in (None, "0")


def reach(links: Iterable[Link], position: int) -> int:
    """Return the latest time to which increments lead from `position` without a gap."""
    for link in sorted(links, key=attrgetter("since")):
        if link.since > position:
            break
        position = max(position, link.at)
    return position


def path_back(links: Iterable[Link], start: int, end: int) -> list[Link]:
    """Return few increments that cover the time from `start` to `end`, oldest first. After a gap, omit those before it.

    An increment that ends exactly where the next one begins is preferred, because that one was written as its
    successor. An overlapping one may come from a copy of the cluster.
    """
    unseen = sorted(link for link in links if not link.is_full)
    path: list[Link] = []
    longest: Link | None = None
    while end > start:
        exact = None
        while unseen and unseen[-1].at >= end:
            link = unseen.pop()
            if link.at == end:
                exact = link  # The last of them is the longest.
            if longest is None or link.since < longest.since:
                longest = link
        chosen = exact or longest
        if chosen is None or chosen.since >= end:
            break
        path.append(chosen)
        end = chosen.since
    return path[::-1]


def bases_of(links: list[Link], at: int) -> list[Link]:
    """Return the full backups from which increments lead to `at`, the latest first."""
    path = path_back(links, 0, at)
    earliest = path[0].since if path else at
    return [link for link in reversed(links) if link.is_full and earliest <= link.at <= at]
