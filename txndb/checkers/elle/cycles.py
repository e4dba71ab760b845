"""Finds and classifies dependency cycles. Sources: Adya §3–4, Elle §4.1, and the anomaly names that Jepsen uses.

A dependency cycle proves that no serial order of the transactions explains the history. An edge is ww if the second
transaction overwrote the first one's write, wr if it read that write, and rw if it overwrote a value that the first
one read. The edges of a cycle determine the anomaly:

    G0               ww alone
    G1c              ww and wr, at least one wr
    G-single         exactly one rw
    G-nonadjacent    two or more rw, no two of them next to each other
    G2               two or more rw, two of them next to each other

All rw edges here concern individual keys and not predicates, so the last three names get Adya's suffix `-item`. The
suffix `-process` or `-realtime` is added if the cycle also needs an edge of process order or real-time order.

For each anomaly, the checker first decides exactly whether such a cycle exists, and only then searches for a short
example.

For G0, G1c and G2, it restricts the graph to the kinds of edges that the anomaly allows. Any edge of the required
kind within a strongly connected component then lies on a cycle.

For G-single, it looks for an rw edge whose source can be reached from its target without another rw edge.
`graph.reaching` tests all rw edges at once.

For G-nonadjacent, it builds a product graph with two nodes per transaction, which record whether the previous edge
was rw. A node reached by an rw edge has no outgoing rw edges. A cycle in a strongly connected component of that
graph may visit a transaction twice. Cutting it there gives two shorter cycles, of which one still has no adjacent rw
edges, so a simple cycle can always be extracted.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator

import msgspec

from txndb.checkers.elle.graph import (
    PROCESS,
    REALTIME,
    RW,
    VIA,
    WR,
    WW,
    Graph,
    Successors,
    components,
    reaching,
    shortest_path,
)
from txndb.resources.limits import ELLE_EXAMPLES_MAX, ELLE_SEARCHES_MAX

Edge = tuple[int, int, int]
"""An edge, as (source, kind, target)."""

_PREFERENCE = (WW, WR, PROCESS, REALTIME, RW)


class Cycle(msgspec.Struct, frozen=True):
    """A dependency cycle among transactions. The graph's auxiliary hub nodes have been removed from it."""

    kind: str
    edges: tuple[Edge, ...]
    reasons: tuple[tuple[object, ...], ...]
    """For each edge, the key and values from which it was inferred. Empty for process and real-time edges."""

    def suffixed(self, suffix: str) -> Cycle:
        """Return the cycle with `suffix` ("-process" or "-realtime") on its kind, to show which order was assumed."""
        bare = self.kind.removesuffix("-process").removesuffix("-realtime")
        return msgspec.structs.replace(self, kind=bare + suffix) if suffix else self


CyclesByKind = dict[str, list[Cycle]]
"""The shortest cycles of each kind."""


def classify(edges: Iterable[Edge]) -> str:
    """Return the anomaly name, such as G1c, for a cycle with these edges."""
    kinds = [kind for _, kind, _ in edges]
    anti = kinds.count(RW)
    suffix = "-realtime" if REALTIME in kinds else "-process" if PROCESS in kinds else ""
    if anti == 0:
        return ("G1c" if WR in kinds else "G0") + suffix
    if anti == 1:
        return "G-single-item" + suffix
    adjacent = any(kind == RW == kinds[place - 1] for place, kind in enumerate(kinds))
    return ("G2-item" if adjacent else "G-nonadjacent-item") + suffix


def search(graph: Graph, extra: int, *, anti: bool) -> list[Cycle]:
    """Return short cycles, at least one of each kind that the graph contains.

    `extra` is a mask of the `PROCESS` and `REALTIME` edges to follow besides dependencies. With `anti`, G2 cycles are
    included, which are the slowest to find.
    """
    found: CyclesByKind = {}
    everything = graph.step(WW | WR | RW | extra)
    parts = [part for part in components(range(len(graph.succ)), everything) if len(part) > 1]
    if not parts:
        return []
    inside = {node: number for number, part in enumerate(parts) for node in part}
    _through(graph, inside, WW, WW | extra, found)
    _through(graph, inside, WR, WW | WR | extra, found)
    _single(graph, inside, WW | WR | extra, found)
    _nonadjacent(graph, inside, WW | WR | extra, found)
    if anti:
        _close_cycles(graph, _rw_inside(graph, inside), RW, WW | WR | RW | extra, inside, found)
    return [cycle for kind in sorted(found) for cycle in found[kind]]


def _within(successors: Successors, inside: dict[int, int]) -> Successors:
    """Restrict a graph to the edges that stay inside one component."""
    return lambda node: [t for t in successors(node) if inside.get(t) == inside[node]]


def _rw_inside(graph: Graph, inside: dict[int, int]) -> list[tuple[int, int]]:
    return [(a, b) for a, b in graph.edges(RW) if a in inside and inside[a] == inside.get(b)]


def _through(graph: Graph, inside: dict[int, int], needed: int, mask: int, found: CyclesByKind) -> None:
    """Find cycles that use only the edge kinds in `mask`, with at least one `needed` edge, and add them to `found`."""
    successors = _within(graph.step(mask), inside)
    parts = [part for part in components(inside, successors) if len(part) > 1]
    part_of = {node: number for number, part in enumerate(parts) for node in part}
    edges = [(a, b) for a, b in graph.edges(needed) if a in part_of and part_of[a] == part_of.get(b)]
    _close_cycles(graph, edges, needed, mask, part_of, found)


def _single(graph: Graph, inside: dict[int, int], mask: int, found: CyclesByKind) -> None:
    successors = _within(graph.step(mask), inside)
    parts = components(inside, successors)
    back = reaching([(b, a) for a, b in _rw_inside(graph, inside)], parts, successors)
    edges = [(a, b) for a, b in _rw_inside(graph, inside) if (b, a) in back]
    _close_cycles(graph, edges, RW, mask, inside, found)


def _close_cycles(
    graph: Graph,
    edges: list[tuple[int, int]],
    kind: int,
    mask: int,
    inside: dict[int, int],
    found: CyclesByKind,
) -> None:
    """Complete a sample of `edges` into cycles, each by the shortest path back over edges in `mask`."""
    successors = _within(graph.step(mask), inside)
    for a, b in _some(edges):
        path = shortest_path(b, a, successors)
        if path:
            pairs = itertools.pairwise(path)
            _keep(graph, [(a, kind, b), *((x, _label(graph, x, y, mask), y) for x, y in pairs)], found)


def _some(edges: list[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Return at most `ELLE_SEARCHES_MAX` edges, spread evenly."""
    step = -(-len(edges) // ELLE_SEARCHES_MAX) or 1
    return iter(edges[::step])


def _label(graph: Graph, a: int, b: int, mask: int) -> int:
    bits = graph.succ[a][b] & mask
    return next((kind for kind in _PREFERENCE if bits & kind), VIA)


def _nonadjacent(graph: Graph, inside: dict[int, int], mask: int, found: CyclesByKind) -> None:
    """Add G-nonadjacent cycles, in which no two rw edges are consecutive, to `found`.

    The search runs on a graph with two states per node: `2 * node + 1` if the node was reached by an rw edge, and `2 *
    node` otherwise. No rw edge leaves an odd state.
    """

    def successors(state: int) -> list[int]:
        node = state >> 1
        bit = state & 1
        out = []
        for target, bits in graph.succ[node].items():
            if inside.get(target) != inside[node]:
                continue
            if bits & VIA:
                out.append(target << 1 | bit)
            if bits & mask:
                out.append(target << 1)
            if bits & RW and not bit:
                out.append(target << 1 | 1)
        return out

    states = [node << 1 | bit for node in inside for bit in (0, 1)]
    parts = [part for part in components(states, successors) if len(part) > 1]
    part_of = {state: number for number, part in enumerate(parts) for state in part}
    edges = [
        (a, b)
        for a, b in _rw_inside(graph, inside)
        if a << 1 in part_of and part_of[a << 1] == part_of.get(b << 1 | 1)
    ]
    for a, b in _some(edges):
        path = shortest_path(b << 1 | 1, a << 1, successors)
        walk: list[Edge] = [(a, RW, b)]
        for x, y in itertools.pairwise(path):
            via = graph.succ[x >> 1][y >> 1] & VIA
            kind = VIA if via else RW if y & 1 else _label(graph, x >> 1, y >> 1, mask)
            walk.append((x >> 1, kind, y >> 1))
        _keep(graph, walk, found)


def _keep(graph: Graph, walk: list[Edge], found: CyclesByKind) -> None:
    edges, reasons = _through_hubs(graph, walk)
    start = edges.index(min(edges))
    edges, reasons = _merge_order_edges(edges[start:] + edges[:start], reasons[start:] + reasons[:start])
    cycle = _simple(edges, reasons)
    same = found.setdefault(cycle.kind, [])
    if any({a for a, _, _ in cycle.edges} == {a for a, _, _ in other.edges} for other in same):
        return
    same.append(cycle)
    same.sort(key=lambda c: (len(c.edges), c.edges))
    del same[ELLE_EXAMPLES_MAX:]


Reasons = list[tuple[object, ...]]


def _through_hubs(graph: Graph, walk: list[Edge]) -> tuple[list[Edge], Reasons]:
    """Remove the hubs (auxiliary nodes that are not transactions) from a closed walk.

    Each edge into a hub is merged with the edge that leaves it. Return the remaining edges and their reasons.
    """
    first = next(place for place, (a, _, _) in enumerate(walk) if not graph.is_hub(a))
    edges: list[Edge] = []
    reasons: Reasons = []
    for a, kind, b in walk[first:] + walk[:first]:
        if kind == VIA:
            edges[-1] = (edges[-1][0], edges[-1][1], b)
            reasons[-1] = graph.reason(a, b, VIA)
        else:
            edges.append((a, kind, b))
            reasons.append(graph.reason(a, b, kind))
    return edges, reasons


def _merge_order_edges(edges: list[Edge], reasons: Reasons) -> tuple[list[Edge], Reasons]:
    """Merge adjacent process edges and adjacent real-time edges, since both orders are transitive."""
    out: list[Edge] = []
    why: Reasons = []
    for edge, reason in zip(edges, reasons, strict=True):
        if out and edge[1] == out[-1][1] and edge[1] in (PROCESS, REALTIME) and out[-1][0] != edge[2]:
            out[-1] = (out[-1][0], edge[1], edge[2])
        else:
            out.append(edge)
            why.append(reason)
    return out, why


def _simple(edges: list[Edge], reasons: Reasons) -> Cycle:
    """Reduce a closed walk to a simple cycle. If it visits a transaction twice, split it there into two cycles, and
    prefer one that is not a G2 anomaly, then the shorter one.
    """
    seen: dict[int, int] = {}
    for place, (a, _, _) in enumerate(edges):
        if a in seen:
            first = seen[a]
            inner = _simple(edges[first:place], reasons[first:place])
            outer = _simple(edges[place:] + edges[:first], reasons[place:] + reasons[:first])
            return min(inner, outer, key=lambda cycle: (cycle.kind.startswith("G2"), len(cycle.edges)))
        seen[a] = place
    return Cycle(classify(edges), tuple(edges), tuple(reasons))
