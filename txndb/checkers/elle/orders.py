"""Adds edges for the two orders that clients can observe: process order and real-time order.

Process order is the order in which one process ran its transactions. In real-time order, which strict
serializability must respect, a transaction precedes all those that were invoked after it completed.

Real-time order has O(n²) pairs, but most follow from others by transitivity. A new transaction needs edges only from
the *frontier*: the completed transactions that do not precede another completed one. The frontier holds at most
about one transaction per client, so 10,000 transactions from 20 clients need at most 200,000 edges instead of 50
million. Transactions that are invoked with no completion between them share their frontier through a hub (see
`graph`), so even many clients in lockstep need few edges.

A transaction with an unknown outcome (`info`) may take effect at any later time, so it gets only incoming edges. A
failed transaction had no effect, and both orders skip it.
"""

from __future__ import annotations

from txndb.checkers.elle.graph import PROCESS, REALTIME, Graph


def process_edges(graph: Graph) -> None:
    """Add an edge to each transaction from the previous completed transaction of its process."""
    last: dict[int, int] = {}
    for txn in graph.txns:
        if txn.status == "fail":
            continue
        before = last.get(txn.process)
        if before is not None:
            graph.add(before, txn.node, PROCESS)
        if txn.status == "ok":
            last[txn.process] = txn.node


def realtime_edges(graph: Graph) -> None:
    """Add the real-time edges: the transitive reduction of "completed before the other was invoked"."""
    events: list[tuple[int, bool, int]] = []
    for txn in graph.txns:
        if txn.status == "fail":
            continue
        if txn.invoked is not None:
            events.append((txn.invoked, False, txn.node))
        if txn.returned is not None:
            events.append((txn.returned, True, txn.node))
    frontier: dict[int, None] = {}
    before: dict[int, list[int]] = {}
    """For each transaction, the frontier (the latest completed transactions) at its invocation."""
    together: dict[int, None] = {}
    for _, completed, node in sorted(events):
        if not completed:
            together[node] = None
            before[node] = list(frontier)
            continue
        graph.add_all(frontier, together, REALTIME, ())
        together = {}
        for earlier in before.pop(node, []):
            frontier.pop(earlier, None)
        frontier[node] = None
    graph.add_all(frontier, together, REALTIME, ())
