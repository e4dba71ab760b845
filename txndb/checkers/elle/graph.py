"""The dependency graph. Nodes are transaction numbers, edge kinds are bits, and each edge records its reason.

There are six kinds of edges. `WW`, `WR` and `RW` are Adya's dependencies. `PROCESS` and `REALTIME` are the orders
that clients can observe. `VIA` is an edge out of a *hub*, an extra node that keeps the graph small: if each of m
readers precedes each of n writers, m + n edges through a hub replace m * n direct edges. A path through a hub counts
as one edge between two transactions, and has the kind of the edge into the hub (here `RW`).

All iteration is in insertion order or numeric order, so results are deterministic. Strongly connected components are
found by Tarjan's algorithm, without recursion. The algorithms take a function that returns a node's successors, so
they also work on the product graph that `cycles` builds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from txndb.checkers.elle.txns import Txn
from txndb.resources.limits import ELLE_PAIRS_MAX

WW = 1
WR = 2
RW = 4
PROCESS = 8
REALTIME = 16
VIA = 32
NAMES = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime"}
REACH_BLOCK = 8192
"""The number of nodes whose reachability is computed in one pass. It limits memory to this many bits per node."""

Successors = Callable[[int], Iterable[int]]


class Graph:
    """A dependency graph. Nodes 0 to n-1 are the transactions, and higher ones are hubs (see the module docstring)."""

    def __init__(self, txns: list[Txn]) -> None:
        self.txns = txns
        self.succ: list[dict[int, int]] = [{} for _ in txns]
        self.reasons: dict[tuple[int, int, int], tuple[Any, ...]] = {}
        """The first reason that was found for each edge."""

    def add(self, a: int, b: int, kind: int, reason: tuple[Any, ...] = ()) -> None:
        """Add an edge from `a` to `b`. Self-loops are ignored."""
        if a == b:
            return
        edges = self.succ[a]
        bits = edges.get(b, 0)
        if not bits & kind:
            edges[b] = bits | kind
            if reason:
                self.reasons[a, b, kind] = reason

    def reason(self, a: int, b: int, kind: int) -> tuple[Any, ...]:
        """Return the reason for an edge. It is empty for process and real-time edges."""
        return self.reasons.get((a, b, kind), ())

    def add_all(
        self, sources: Iterable[int], targets: dict[int, Any], kind: int, reason: tuple[Any, ...]
    ) -> None:
        """Add an edge from every source to every target, without self-loops.

        `targets` maps each target to a value that is appended to `reason`, unless `reason` is empty.
        """
        reasons = {b: (*reason, last) if reason else () for b, last in targets.items()}
        outside: dict[int, None] = {}
        inside: dict[int, None] = {}
        for a in sources:
            (inside if a in targets else outside)[a] = None
        if len(outside) * len(targets) > 2 * (len(outside) + len(targets)):
            hub = len(self.succ)
            self.succ.append({})
            for a in outside:
                self.add(a, hub, kind, reason)
            for b, why in reasons.items():
                self.add(hub, b, VIA, why)
            outside = {}
        # A node that is both source and target cannot use the hub, which would lead back to it. More than a few such
        # nodes are lost updates anyway.
        for a in (*outside, *list(inside)[:ELLE_PAIRS_MAX]):
            for b, why in reasons.items():
                self.add(a, b, kind, why)

    def is_hub(self, node: int) -> bool:
        return node >= len(self.txns)

    def edges(self, mask: int) -> Iterator[tuple[int, int]]:
        for a, targets in enumerate(self.succ):
            for b, bits in targets.items():
                if bits & mask:
                    yield a, b

    def step(self, mask: int) -> Successors:
        """Return a function that lists a node's successors along the edge kinds in `mask`.

        `VIA` edges, which lead out of the auxiliary hub nodes, are always followed.
        """
        succ = self.succ
        mask = mask | VIA
        return lambda node: [b for b, bits in succ[node].items() if bits & mask]

    def count(self) -> dict[str, int]:
        """Count the edges of each kind, for reports."""
        return {name: sum(1 for _ in self.edges(bit)) for bit, name in NAMES.items()}


def components(nodes: Iterable[int], successors: Successors) -> list[list[int]]:
    """Return the strongly connected components in reverse topological order (Tarjan 1972)."""
    order: dict[int, int] = {}
    low: dict[int, int] = {}
    on_stack: set[int] = set()
    stack: list[int] = []
    found: list[list[int]] = []
    for root in nodes:
        if root in order:
            continue
        order[root] = low[root] = len(order)
        stack.append(root)
        on_stack.add(root)
        work = [(root, iter(successors(root)))]
        while work:
            node, rest = work[-1]
            for target in rest:
                if target not in order:
                    order[target] = low[target] = len(order)
                    stack.append(target)
                    on_stack.add(target)
                    work.append((target, iter(successors(target))))
                    break
                if target in on_stack:
                    low[node] = min(low[node], order[target])
            else:
                work.pop()
                if work:
                    above = work[-1][0]
                    low[above] = min(low[above], low[node])
                if low[node] == order[node]:
                    found.append(_pop(stack, on_stack, node))
    return found


def _pop(stack: list[int], on_stack: set[int], root: int) -> list[int]:
    members = []
    while True:
        node = stack.pop()
        on_stack.discard(node)
        members.append(node)
        if node == root:
            return sorted(members)


def shortest_path(start: int, goal: int, successors: Successors) -> list[int]:
    """Return a shortest path from `start` to `goal`, including both, or an empty list if there is none."""
    before: dict[int, int] = {start: start}
    queue = deque([start])
    while queue:
        node = queue.popleft()
        if node == goal:
            path = [node]
            while node != start:
                node = before[node]
                path.append(node)
            return path[::-1]
        for target in successors(node):
            if target not in before:
                before[target] = node
                queue.append(target)
    return []


def reaching(
    pairs: Iterable[tuple[int, int]], parts: list[list[int]], successors: Successors
) -> set[tuple[int, int]]:
    """Return the `pairs` (a, b) for which b is reachable from a.

    `parts` holds the strongly connected components in reverse topological order; nodes outside them reach nothing.
    Reachable sets are bit masks, computed in one pass over the edges per `REACH_BLOCK` target components.
    """
    part_of = {node: number for number, part in enumerate(parts) for node in part}
    below = [
        sorted({part_of[t] for node in part for t in successors(node) if t in part_of}) for part in parts
    ]
    wanted = [(a, b) for a, b in pairs if a in part_of and b in part_of]
    targets = sorted({part_of[b] for _, b in wanted})
    yes: set[tuple[int, int]] = set()
    for first in range(0, len(targets), REACH_BLOCK):
        bit = {part: 1 << n for n, part in enumerate(targets[first : first + REACH_BLOCK])}
        reach: list[int] = []
        for number, lower in enumerate(below):
            bits = bit.get(number, 0)
            for part in lower:
                if part != number:
                    bits |= reach[part]
            reach.append(bits)
        yes |= {(a, b) for a, b in wanted if reach[part_of[a]] & bit.get(part_of[b], 0)}
    return yes
