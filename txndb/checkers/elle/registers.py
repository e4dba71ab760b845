"""Infers dependencies from registers, where writes overwrite and the version order must be deduced. Source: Elle §5.

Every value is written only once, so a read identifies its writer. Three rules give a partial order of a key's
versions:

1. The initial value precedes all others. It is nil, unless the key was never read as nil. In that case it is the one
   value that was read but never written.
2. If a transaction reads one version and then writes another, the version that it read comes first. The opposite
   order would make the two writers depend on each other, which is G1c. Read uncommitted allows G1c, so anomalies
   found by this rule count only against read committed and stronger levels.
3. At the levels from strong session snapshot isolation to strict serializability, a key never goes back to an older
   version, either within a process or in real time. The last version that a transaction read or wrote then precedes
   the first one that a later transaction read or wrote. The checker assumes this only to test those levels, or if
   the caller guarantees it. A key that contradicts the assumption is reported as an anomaly.

For each ordered pair of versions, the later one's writer gets a ww edge from the earlier one's writer, and rw edges
from its readers. The two need not be adjacent, because versions between them would only add ww edges to the path.
Each read also gives a wr edge from the writer to the reader. A cycle in the version order is reported
(cyclic-versions), and its edges are not used.

Some anomalies are found without the graph. A read may see an aborted (G1a) or intermediate (G1b) write. A
transaction may contradict itself (internal), or see its own write before making it (future-read). Two transactions
may read the same version and both overwrite it (lost-update).
"""

from __future__ import annotations

import itertools
from collections.abc import Hashable

import msgspec

from txndb.checkers.elle.facts import Facts, Found, show
from txndb.checkers.elle.graph import RW, WR, WW, Graph, components, shortest_path
from txndb.checkers.elle.txns import Txn, freeze
from txndb.resources.limits import ELLE_EXAMPLES_MAX


class Touch(msgspec.Struct, frozen=True):
    """The accesses of one committed transaction to one key."""

    node: int
    read: bool
    """Whether the transaction read the key before writing it."""
    seen: Hashable
    """The value that the transaction read before writing."""
    wrote: bool
    value: Hashable
    """The last value that the transaction wrote."""


class RegisterKey:
    """All reads and writes of one key by committed transactions."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.touches: list[Touch] = []
        self.reads: list[tuple[int, Hashable]] = []
        """All reads as (node, value), including those after the reader's own write."""
        self.initial: Hashable = None
        self.has_initial = True
        """Whether the initial value is known."""
        self.installed: dict[Hashable, int] = {}
        """Maps each value that was a committed transaction's last write to the key to that transaction."""
        self.readers: dict[Hashable, list[int]] = {}
        """The transactions that read each version before any write of their own."""


def observe(facts: Facts) -> list[RegisterKey]:
    """Collect the reads and writes of all register keys, and record which transactions' writes were read."""
    keys = {key: RegisterKey(key) for key in facts.registers}
    for txn in facts.txns:
        if txn.status == "ok":
            _reads_of(facts, txn, keys)
    for at in keys.values():
        for _, value in at.reads:
            writer = facts.writer(at.key, value)
            if writer is not None:
                facts.seen.add(writer.node)
    return list(keys.values())


def _reads_of(facts: Facts, txn: Txn, keys: dict[Hashable, RegisterKey]) -> None:
    holds: dict[Hashable, Hashable] = {}
    first: dict[Hashable, Hashable] = {}
    for mop in txn.mops:
        if mop.key not in keys:
            continue
        value = freeze(mop.value)
        if mop.f == "w":
            holds[mop.key] = value
            continue
        keys[mop.key].reads.append((txn.node, value))
        if mop.key not in holds:
            first[mop.key] = value
            writer = facts.writer(mop.key, value)
            if writer is not None and writer.node == txn.node:
                text = f"{facts.name(txn.node)} read {show(value)} from key {show(mop.key)} before it wrote that itself"
                facts.found.append(Found("future-read", text, (txn.node,)))
        elif holds[mop.key] != value:
            facts.found.append(
                Found(
                    "internal",
                    f"{facts.name(txn.node)} read {show(value)} from key {show(mop.key)}, but its own earlier steps "
                    f"imply {show(holds[mop.key])}",
                    (txn.node,),
                )
            )
        holds[mop.key] = value
    wrote = {mop.key: mop.value for mop in txn.mops if mop.f == "w" and mop.key in keys}
    for key in {**first, **wrote}:
        touch = Touch(txn.node, key in first, first.get(key), key in wrote, wrote.get(key))
        keys[key].touches.append(touch)


def infer(facts: Facts, graph: Graph, at: RegisterKey, assume: tuple[str, ...]) -> None:
    """Report the anomalies that a key's reads show directly, and add their dependencies to the graph.

    `assume` lists the orders that the key's versions are assumed to follow: `process`, `realtime`.
    """
    for value, writer in facts.writers.get(at.key, {}).items():
        if writer.final and facts.committed(writer.node):
            at.installed[value] = writer.node
    _initial(facts, at)
    for touch in at.touches:
        if touch.read:
            at.readers.setdefault(touch.seen, []).append(touch.node)
    _dirty_reads(facts, at)
    _lost_updates(facts, at)
    for node, value in at.reads:
        if value in at.installed:
            graph.add(at.installed[value], node, WR, ("register", at.key, value, None))
    for u, later in _versions(facts, at, assume).items():
        for v in later if u in at.installed else ():
            graph.add(at.installed[u], at.installed[v], WW, ("register", at.key, u, v))
        graph.add_all(at.readers.get(u, ()), {at.installed[v]: v for v in later}, RW, ("register", at.key, u))


def _initial(facts: Facts, at: RegisterKey) -> None:
    """Determine a key's initial value. Any other value that was read but never written makes the verdict unknown."""
    values = dict.fromkeys(value for _, value in at.reads)
    unwritten = [
        v
        for v in values
        if v is not None and facts.writer(at.key, v) is None and not facts.is_ambiguous(at.key, v)
    ]
    nil_written = facts.writer(at.key, None) is not None or facts.is_ambiguous(at.key, None)
    if len(unwritten) == 1 and (nil_written or None not in values):
        at.initial = unwritten[0]
        return
    if unwritten:
        examples = ", ".join(sorted(show(v) for v in unwritten)[:3])
        facts.malformed.append(f"key {show(at.key)} held values that no transaction wrote ({examples})")
    at.has_initial = not nil_written


def _dirty_reads(facts: Facts, at: RegisterKey) -> None:
    reported: set[Hashable] = set()
    for node, value in at.reads:
        writer = facts.writer(at.key, value)
        if writer is None or writer.node == node or value in reported or len(reported) == ELLE_EXAMPLES_MAX:
            continue
        name = facts.name(writer.node)
        key = show(at.key)
        if facts.failed(writer.node):
            kind = "G1a"
            text = f"but {name}, which wrote it, failed"
        elif not writer.final:
            kind = "G1b"
            text = f"but {name}, which wrote it, then wrote another value to that key"
        else:
            continue
        reported.add(value)
        read = f"{facts.name(node)} read {show(value)} from key {key}, "
        facts.found.append(Found(kind, read + text, (writer.node, node)))


def _lost_updates(facts: Facts, at: RegisterKey) -> None:
    groups: dict[Hashable, list[int]] = {}
    for touch in at.touches:
        if touch.read and touch.wrote and not facts.is_ambiguous(at.key, touch.seen):
            groups.setdefault(touch.seen, []).append(touch.node)
    clashes = [(value, nodes) for value, nodes in groups.items() if len(nodes) > 1]
    for value, nodes in clashes[:ELLE_EXAMPLES_MAX]:
        names = ", ".join(facts.name(node) for node in nodes[:4])
        text = f"{names} each read {show(value)} from key {show(at.key)} and then wrote to it"
        facts.found.append(Found("lost-update", text, tuple(nodes)))


Versions = dict[Hashable, dict[Hashable, None]]
Pair = tuple[Hashable, Hashable, int, int]
"""(earlier value, later value, transaction that read or wrote the earlier, transaction that read or wrote
the later).
"""


def _versions(facts: Facts, at: RegisterKey, assume: tuple[str, ...]) -> Versions:
    """Infer a key's version order: map the initial value and each committed value to the values known to follow it."""
    known: Versions = {}
    _extend(facts, at, known, _follows_reads(at), "")
    for order, pairs in (("process", _process_pairs), ("realtime", _realtime_pairs)):
        if order in assume:
            # Order by writes alone first, so that a stale read is reported as such and not as a cycle of versions.
            blind = [msgspec.structs.replace(touch, read=False) for touch in at.touches if touch.wrote]
            _extend(facts, at, known, pairs(facts, blind), "-" + order)
            _extend(facts, at, known, pairs(facts, at.touches), "-" + order)
    return known


def _extend(facts: Facts, at: RegisterKey, known: Versions, pairs: list[Pair], suffix: str) -> None:
    """Add the (earlier, later) version `pairs` to the order in `known`.

    Pairs that would form a cycle are left out, and the cycle is reported as an anomaly of kind `cyclic-versions` plus
    `suffix`.
    """
    trial: Versions = {u: dict(later) for u, later in known.items()}
    why: dict[tuple[Hashable, Hashable], tuple[int, int]] = {}
    versions = set(at.installed) | ({at.initial} if at.has_initial else set())
    for u, v, a, b in pairs:
        if u != v and u in versions and v in versions:
            trial.setdefault(u, {})[v] = None
            why.setdefault((u, v), (a, b))
    if at.has_initial and at.initial not in at.installed:
        for v in at.installed:
            trial.setdefault(at.initial, {})[v] = None
    number: dict[Hashable, int] = {}
    for u, later in trial.items():
        for v in (u, *later):
            number.setdefault(v, len(number))
    values = list(number)
    parts = components(range(len(values)), lambda n: [number[v] for v in trial.get(values[n], ())])
    part_of = {values[n]: p for p, part in enumerate(parts) for n in part}
    for part in parts:
        if len(part) > 1:
            inside = {values[n] for n in part}
            _cyclic(facts, at, {u: [v for v in trial[u] if v in inside] for u in inside}, why, suffix)
    for u, later in trial.items():
        fresh = known.setdefault(u, {})
        fresh.update(dict.fromkeys(v for v in later if part_of[u] != part_of[v]))
    _thin_initial(at, known)


def _cyclic(
    facts: Facts,
    at: RegisterKey,
    later: dict[Hashable, list[Hashable]],
    why: dict[tuple[Hashable, Hashable], tuple[int, int]],
    suffix: str,
) -> None:
    """Report a cycle in a key's version order, with the transactions that prove it."""
    u, v = next(pair for pair in why if pair[0] in later and pair[1] in later)
    numbers = {value: n for n, value in enumerate(later)}
    values = list(later)
    way = shortest_path(numbers[v], numbers[u], lambda n: [numbers[x] for x in later[values[n]]])
    round_trip = [u, *(values[n] for n in way)]
    links: list[str] = []
    nodes: dict[int, None] = {}
    for x, y in itertools.pairwise(round_trip):
        if (x, y) not in why:
            links.append(f"{show(x)} is before {show(y)}")
            continue
        a, b = why[x, y]
        nodes.update({a: None, b: None})
        met = (
            f"saw {show(x)} and wrote {show(y)}"
            if a == b
            else f"saw {show(x)}, then {facts.name(b)} saw {show(y)}"
        )
        links.append(f"{facts.name(a)} {met}")
    text = f"the versions of key {show(at.key)} form a cycle: " + "; ".join(links)
    facts.found.append(Found("cyclic-versions" + suffix, text, tuple(nodes)))


def _thin_initial(at: RegisterKey, known: Versions) -> None:
    """Remove redundant edges from the initial value to versions that have another predecessor."""
    if not at.has_initial or at.initial not in known:
        return
    led_to = {v for u, later in known.items() if u != at.initial for v in later}
    known[at.initial] = {v: None for v in known[at.initial] if v not in led_to}


def _follows_reads(at: RegisterKey) -> list[Pair]:
    return [(t.seen, t.value, t.node, t.node) for t in at.touches if t.read and t.wrote]


def _ends(touch: Touch) -> tuple[Hashable, Hashable]:
    """Return the first and the last version that a transaction read or wrote."""
    return (touch.seen if touch.read else touch.value), (touch.value if touch.wrote else touch.seen)


def _process_pairs(facts: Facts, touches: list[Touch]) -> list[Pair]:
    last: dict[int, Touch] = {}
    pairs = []
    for touch in touches:
        process = facts.txns[touch.node].process
        if process in last:
            pairs.append((_ends(last[process])[1], _ends(touch)[0], last[process].node, touch.node))
        last[process] = touch
    return pairs


def _realtime_pairs(facts: Facts, touches: list[Touch]) -> list[Pair]:
    """Order a key's versions by the real-time order of their transactions, like `orders.realtime_edges`."""
    events: list[tuple[int, bool, Touch]] = []
    for touch in touches:
        txn = facts.txns[touch.node]
        if txn.invoked is not None:
            events.append((txn.invoked, False, touch))
        if txn.returned is not None:
            events.append((txn.returned, True, touch))
    events.sort(key=lambda event: event[0])
    frontier: dict[int, Hashable] = {}
    before: dict[int, list[int]] = {}
    pairs: list[Pair] = []
    for _, completed, touch in events:
        first, end = _ends(touch)
        if not completed:
            before[touch.node] = list(frontier)
            pairs += [(earlier, first, node, touch.node) for node, earlier in frontier.items()]
            continue
        for node in before.pop(touch.node, []):
            frontier.pop(node, None)
        frontier[touch.node] = end
    return pairs
