"""The calls by which a gateway runs the tasks of a query, and tasks pull each other's output.

Each attempt at a task is a *run*, which has a number within its query. A worker answers `Run` after a second at the
latest, and the gateway repeats the call until the run has ended. So a long task never looks like a frozen node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Final

import msgspec

from txndb.cluster.columnar.reads import Spans
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.primitives.ids import NodeId, Timestamp
from txndb.sql.catalog.columnar import ColumnarSql, Demand, Summaries

POLL_S: Final = 1.0
CALL_TIMEOUT_US: Final = 4_000_000
"""A node that does not answer one of these calls in this time is not used for the rest of the query."""
KEEP_S: Final = 1.0
"""How often a gateway sends `Keep`."""
SILENCE_US: Final = 10_000_000
"""A worker drops everything of a query whose gateway has been silent for this long."""


class Stored(msgspec.Struct, frozen=True, array_like=True):
    """Where one partition of a run's output is."""

    node: NodeId
    run: int
    partition: int
    page_count: int


class Input(msgspec.Struct, frozen=True, array_like=True):
    """The rows that a task reads under one name."""

    name: str
    pages: list[bytes]
    """The small outputs, which have come with their runs' replies. There is always a page, to describe the columns."""
    stored: list[Stored]


class Task(msgspec.Struct, frozen=True, array_like=True):
    """A part of a stage. Without `sql`, the node only brings its copies up to the snapshot, and returns summaries."""

    demand: Demand
    spans: Spans | None
    sql: ColumnarSql | None = None
    summaries: Summaries = {}
    inputs: list[Input] = []
    partition_count: int = 0
    """The number of hash partitions to divide the output into, or 0 if it is not shuffled."""
    duckdb_version: str = ""
    """The version that must compute the hashes (rule U4)."""
    reply_bytes_max: int = 0
    """An output of at most this size is sent with the reply, which spares the consumers a call."""
    output_bytes_max: int | None = None


class Run(msgspec.Struct, frozen=True, array_like=True):
    """Starts a run, or without a task waits for it again."""

    query: bytes
    number: int
    task: Task | None = None


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """The state of a run."""

    is_running: bool = False
    error: str = ""
    is_final: bool = False
    """Whether the task would fail on any other node too."""
    lost_node: NodeId | None = None
    """The node from which an input could not be pulled."""
    summaries: Summaries = {}
    rows: int = 0
    columns: bytes = b""
    """A page without rows."""
    pages: list[list[bytes]] = []
    """The pages of each partition, if the output is small."""
    page_counts: list[int] = []
    """Otherwise, how many pages the node keeps of each partition."""


class Pull(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the pages of a partition from index `first` on. An empty answer means that the output is gone."""

    query: bytes
    run: int
    partition: int
    first: int


class Keep(msgspec.Struct, frozen=True, array_like=True):
    """Says that a query still runs at a snapshot, or with None that it has ended. Of the runs below `next_run`, only
    `wanted` are still needed.
    """

    query: bytes
    at: Timestamp | None
    next_run: int
    wanted: list[int]


RUN: Final = Call("columnar run", Run, Reply, CALL_TIMEOUT_US)
PULL: Final = Call("columnar pull", Pull, list[bytes], CALL_TIMEOUT_US)
KEEP: Final = Call("columnar keep", Keep, bool, CALL_TIMEOUT_US)


class OutputLostError(Exception):
    """A node cannot deliver output that it has stored."""

    def __init__(self, node: NodeId) -> None:
        super().__init__(node)
        self.node = node


async def pulled(node: NodeRole, query: bytes, stored: Stored) -> AsyncIterator[list[bytes]]:
    """Yield the pages of a stored partition, a few at a time. Raises `OutputLostError`."""
    count = 0
    while count < stored.page_count:
        pull = Pull(query, stored.run, stored.partition, count)
        pages = await node.scheduler.in_background(partial(node.member_calls.ask, stored.node, PULL, pull))
        if not pages:
            raise OutputLostError(stored.node)
        count += len(pages)
        yield pages
