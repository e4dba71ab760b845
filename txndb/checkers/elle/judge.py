"""The two Elle checkers, which report a history's anomalies and the isolation level that still holds.

    check_append    transactions that append to lists and read them
    check_rw        transactions that write and read registers, every value written once

Both infer whether a key is a list or a register from its writes, so either can check a mixed history. They differ
only for keys that are never written.

`valid` says whether the requested level holds, which is serializability by default. Anomalies that violate only
stronger levels are reported too, and `weakest_level` names the strongest level that holds. The verdict is unknown if
nothing contradicts the requested level, but the history is malformed, has no committed transaction, or lacks
information that the level needs. For example, real-time order needs invocations.

The checker parses the transactions, reports anomalies that need no graph, builds the dependency graph, and searches
it for cycles. As long as a stronger level may still hold, it searches again with process order, and then with
real-time order. For these searches it rebuilds the graph of registers, ordering each key's versions as the stronger
level requires (`registers`, rule 3). This detects a stale read even if only real time shows which of two blind
writes came first.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from txndb.checkers.elle import explain, levels, lists, registers
from txndb.checkers.elle.cycles import Cycle, search
from txndb.checkers.elle.facts import Facts, Found
from txndb.checkers.elle.graph import PROCESS, REALTIME, Graph
from txndb.checkers.elle.levels import RULES_OUT
from txndb.checkers.elle.orders import process_edges, realtime_edges
from txndb.checkers.elle.txns import Txns, transactions
from txndb.checkers.history import Op
from txndb.checkers.verdict import Anomaly, Verdict
from txndb.resources.limits import ELLE_SHOWN_MAX


def check_append(ops: Sequence[Op], *, level: str = levels.SERIALIZABLE) -> Verdict:
    """Check a history of transactions over lists: `[["append", k, v], ["r", k, [v, …]], …]`.

    Args:
        ops: The history in real-time order.
        level: The isolation level that `valid` is about; see `levels`.

    Raises:
        ValueError: There is no such level.
    """
    return _judge(ops, "append", levels.canonical(level), ())


def check_rw(
    ops: Sequence[Op],
    *,
    level: str = levels.SERIALIZABLE,
    sequential_keys: bool = False,
    linearizable_keys: bool = False,
) -> Verdict:
    """Check a history of transactions over registers: `[["w", k, v], ["r", k, v], …]`.

    Args:
        ops: The history in real-time order.
        level: The isolation level that `valid` is about; see `levels`.
        sequential_keys: Assume that each process sees each key move forward only.
        linearizable_keys: Assume that each key by itself is linearizable.

    Raises:
        ValueError: There is no such level.
    """
    assume = (("process",) if sequential_keys else ()) + (("realtime",) if linearizable_keys else ())
    return _judge(ops, "rw", levels.canonical(level), assume)


def build(ops: Sequence[Op], model: str, assume: tuple[str, ...] = ()) -> tuple[Txns, Facts, Graph]:
    """Return a history's transactions, the index of their writes, and the full dependency graph.

    `assume` names the orders ("process", "realtime") that the versions of each register are assumed to follow.
    """
    txns = transactions(ops)
    facts = Facts(txns, model)
    graph = Graph(txns.all)
    list_keys = lists.observe(facts)
    register_keys = registers.observe(facts)
    for list_key in list_keys:
        lists.infer(facts, graph, list_key)
    for register_key in register_keys:
        registers.infer(facts, graph, register_key, assume)
    process_edges(graph)
    realtime_edges(graph)
    return txns, facts, graph


class _Stage(msgspec.Struct, frozen=True):
    """One round of cycle search, with the variants of snapshot isolation and serializability that it can refute."""

    extra: int
    assume: tuple[str, ...]
    snapshot: str
    serializable: str
    suffix: str


_STAGES = (
    _Stage(0, (), levels.SNAPSHOT, levels.SERIALIZABLE, ""),
    _Stage(PROCESS, ("process",), levels.SESSION_SNAPSHOT, levels.SESSION_SERIALIZABLE, "-process"),
    _Stage(PROCESS | REALTIME, ("process", "realtime"), levels.STRONG_SNAPSHOT, levels.STRICT, "-realtime"),
)


_VERSION_CYCLES = ("cyclic-versions-process", "cyclic-versions-realtime")


def _judge(ops: Sequence[Op], model: str, level: str, assume: tuple[str, ...]) -> Verdict:
    txns, facts, graph = build(ops, model, assume)
    version_cycles = [found for found in facts.found if found.kind in _VERSION_CYCLES]
    facts.found = [found for found in facts.found if found.kind not in _VERSION_CYCLES]
    dead = {out for found in facts.found for out in RULES_OUT[found.kind]}
    cycles: list[Cycle] = []
    for stage in _STAGES:
        holds = levels.holding(dead)
        if stage.extra and not (holds[stage.snapshot] or holds[stage.serializable]):
            continue
        suffix = ""
        if facts.registers and not set(stage.assume) <= set(assume):
            suffix = stage.suffix
            _, premised, graph = build(ops, model, (*assume, *stage.assume))
            version_cycles += [found for found in premised.found if found.kind == "cyclic-versions" + suffix]
        for cycle in search(graph, stage.extra, anti=not stage.extra or holds[stage.serializable]):
            named = cycle.suffixed(suffix)
            ruled_out = _ruled_out(named)
            if not stage.extra or any(holds[out] for out in ruled_out):
                cycles.append(named)
                dead.update(ruled_out)
        holds = levels.holding(dead)
        for found in version_cycles:
            # Prefer a cycle of transactions that refutes the same levels, because it is easier to read.
            if found.kind == "cyclic-versions" + stage.suffix and any(
                holds[o] for o in RULES_OUT[found.kind]
            ):
                facts.found.append(found)
                dead.update(RULES_OUT[found.kind])
    return _verdict(txns, facts, cycles, dead, model, level)


def _ruled_out(cycle: Cycle) -> tuple[str, ...]:
    if cycle.kind == "G0" and any(reason[0] == "register" for reason in cycle.reasons):
        # The order of a register's versions is inferred on the premise of read committed (`registers`, rule 2).
        return (levels.READ_COMMITTED,)
    return RULES_OUT[cycle.kind]


def _direct_anomalies(txns: Txns, facts: Facts) -> tuple[list[Anomaly], list[str]]:
    """Return the anomalies that were found without a cycle search, limited to the first few of each kind.

    Also return a note with the total count for each kind that was cut short.
    """
    kinds: dict[str, list[Found]] = {}
    for found in facts.found:
        kinds.setdefault(found.kind, []).append(found)
    anomalies = [
        Anomaly(found.kind, found.text, tuple(txns.all[node].index for node in found.nodes))
        for same in kinds.values()
        for found in same[:ELLE_SHOWN_MAX]
    ]
    more = [
        f"{len(same)} anomalies of kind {kind}" for kind, same in kinds.items() if len(same) > ELLE_SHOWN_MAX
    ]
    return anomalies, more


def _verdict(
    txns: Txns, facts: Facts, cycles: list[Cycle], dead: set[str], model: str, level: str
) -> Verdict:
    anomalies, more = _direct_anomalies(txns, facts)
    anomalies += [explain.anomaly(cycle, txns.all) for cycle in cycles]
    anomalies.sort(key=lambda anomaly: levels.severity(anomaly.kind), reverse=True)
    holds = levels.holding(dead)
    committed = sum(1 for txn in txns.all if txn.status == "ok")
    notes = list(dict.fromkeys(facts.malformed))[:3]
    if len(set(facts.malformed)) > 3:
        notes.append(f"and {len(set(facts.malformed)) - 3} more")
    notes += more
    if committed == 0:
        notes.append("no transaction committed, so there is nothing to check")
    if not txns.timed:
        notes.append("the history has no invocations, so real-time order was not checked")
    if txns.skipped:
        notes.append(f"{txns.skipped} operations are not transactions and were ignored")
    if holds[level] and dead:
        notes.append(f"checked against {level}: the reported anomalies rule out stronger levels only")
    if facts.malformed or not committed or (level == levels.STRICT and not txns.timed):
        valid = None if holds[level] else False
    else:
        valid = holds[level]
    processes = [txn.process for txn in txns.all if txn.status == "ok"]
    named = levels.weakest(holds, sessions=len(set(processes)) < len(processes), real_time=txns.timed)
    return Verdict(
        valid, model, tuple(anomalies), named if committed or dead else "", holds, "; ".join(notes)
    )
