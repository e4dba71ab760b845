"""Divides the tables of a query into pieces, and shares these evenly among the nodes that store them (rule V4)."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from txndb.cluster.columnar.copy import Span
from txndb.cluster.columnar.reads import Spans, in_parallel
from txndb.cluster.role import NodeRole
from txndb.exceptions import ColumnarError, TxndbError
from txndb.primitives.ids import NodeId
from txndb.ranges.api import Description
from txndb.ranges.descriptor import node_of
from txndb.sql.catalog.columnar import CopiedTable

DESCRIBE_TIMEOUT_US: Final = 10_000_000
BALANCED_PIECES_MAX: Final = 500
"""More pieces are only dealt out in turn, which is even enough for so many."""


class Piece(msgspec.Struct, frozen=True, eq=False):
    """The least that a task reads: a table's part of a range, a bucket of a group's tables, or a hash partition.

    A large range has several pieces.
    """

    holders: tuple[NodeId, ...]
    """The nodes that can read it."""
    spans: Spans = {}
    leaseholders: tuple[NodeId, ...] = ()
    partition: int | None = None


class Layout:
    """Where the rows of a query's tables are. The pieces of a table cover it exactly once, even if ranges split or
    merge meanwhile.
    """

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self.pieces: dict[str, list[Piece]] = {}
        """The pieces of each table, by the name of its copy. The tables of a group in `groups` share one list."""
        self.groups: set[int] = set()

    async def find(self, tables: Sequence[CopiedTable]) -> None:
        """Ask the leaseholders where the tables' ranges are. Raises `ColumnarError`."""
        by_group: defaultdict[int, list[CopiedTable]] = defaultdict(list)
        for table in tables:
            by_group[table.group[0]].append(table)
        await in_parallel(
            [
                *map(self._find_table, by_group.pop(0, ())),
                *(self._find_group(group_id, members) for group_id, members in by_group.items()),
            ]
        )
        self.pieces = {table.name: self.pieces[table.name] for table in tables}

    async def _find_table(self, table: CopiedTable) -> None:
        (span,) = table.spans
        self.pieces[table.name] = await self._divide(table, span, [])

    async def _find_group(self, group_id: int, tables: list[CopiedTable]) -> None:
        spans = [table.spans for table in tables]

        async def find_bucket(bucket: int) -> list[Piece]:
            ranges: list[Description] = []
            pairs = zip(tables, spans, strict=True)
            return [piece for table, own in pairs for piece in await self._divide(table, own[bucket], ranges)]

        parts = await in_parallel(map(find_bucket, range(len(spans[0]))))
        buckets = list(map(combined, parts))
        if all(bucket.holders for bucket in buckets):
            self.groups.add(group_id)
            self.pieces |= dict.fromkeys([table.name for table in tables], buckets)
            return
        for table in tables:
            self.pieces[table.name] = [piece for part in parts for piece in part if table.name in piece.spans]

    async def _divide(self, table: CopiedTable, span: Span, ranges: list[Description]) -> list[Piece]:
        """Divide a span at the bounds of ranges, and within large ones. `ranges` holds the last described one."""
        sender = self._node.sender
        start, end = span
        pieces = []
        while start < end:
            known = next((other for other in ranges if other.descriptor.contains(start)), None)
            if known is None:
                try:
                    known = await sender.describe(
                        start, sender.deadline_us(DESCRIBE_TIMEOUT_US), measure=False, divides=True
                    )
                except TxndbError as error:
                    raise ColumnarError(error.message) from error
                ranges[:] = [known]
            piece_end = min(end, known.piece_at(start)[1])
            spans = {table.name: [(start, piece_end)]}
            pieces.append(Piece(known.descriptor.nodes(), spans, (node_of(known.leaseholder),)))
            start = piece_end
        return pieces

    def lists_of(self, tables: Iterable[str]) -> list[list[Piece]]:
        """Return the pieces of these tables, with one list for all tables that share their pieces."""
        return list({id(self.pieces[name]): self.pieces[name] for name in tables}.values())


def combined(pieces: Sequence[Piece]) -> Piece:
    """Return one piece that has the spans of all, and the nodes that hold all of them."""
    spans: Spans = {}
    for piece in pieces:
        for name, own in piece.spans.items():
            spans.setdefault(name, []).extend(own)
    counts = Counter(node for piece in pieces for node in piece.holders)
    holders = tuple(node for node, count in counts.items() if count == len(pieces))
    return Piece(holders, spans, tuple(node for piece in pieces for node in piece.leaseholders))


def share_out(candidates: Mapping[Piece, Sequence[NodeId]], busy: Counter[NodeId]) -> dict[Piece, NodeId]:
    """Choose one of its candidates for each piece, so that the node with the most pieces has as few as possible.

    Among equals, the node with less other work (`busy`) is preferred, and then a follower.
    """
    shares: defaultdict[NodeId, list[Piece]] = defaultdict(list)
    for piece, nodes in sorted(candidates.items(), key=lambda item: len(item[1])):
        chosen = min(nodes, key=lambda node: (len(shares[node]), busy[node], piece.leaseholders.count(node)))
        shares[chosen].append(piece)
    while len(candidates) <= BALANCED_PIECES_MAX and any(
        _relieve(node, shares, candidates) for node in list(shares)
    ):
        pass
    return {piece: node for node, share in shares.items() for piece in share}


def _relieve(
    first: NodeId, shares: dict[NodeId, list[Piece]], candidates: Mapping[Piece, Sequence[NodeId]]
) -> bool:
    """Pass pieces along a chain of nodes, from `first` to one that has at least two fewer. Return whether any moved."""
    moves: dict[NodeId, list[tuple[Piece, NodeId, NodeId]]] = {first: []}
    queue = deque([first])
    while queue:
        node = queue.popleft()
        if len(shares[node]) + 2 <= len(shares[first]):
            for piece, giver, taker in moves[node]:
                shares[giver].remove(piece)
                shares[taker].append(piece)
            return True
        for piece in shares[node]:
            for other in candidates[piece]:
                if other not in moves:
                    moves[other] = [*moves[node], (piece, node, other)]
                    queue.append(other)
    return False
