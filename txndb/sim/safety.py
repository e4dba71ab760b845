"""Checks the safety properties of Raft and its leases across all nodes, while the simulated cluster runs.

- *Election safety* (Raft paper §5.2): each term of a range has at most one leader.
- *State machine safety* (§5.4.3): all replicas apply the same entry at each index. Comparing the entries' terms is
  enough, given the log matching property, which is checked at the end of a run.
- *Leases never overlap* (dissertation §6.4.1, rule L3): at no instant do two nodes hold the lease of a range, each by
  its own clock. A paused process counts only until its lease expires, because it checks its clock before it answers
  (rule L2).

`look` is called ten times a second, and before a process ends. It reads only the replicas' memory, so it triggers no
scheduled disk errors.

Invariant: observations are remembered for the whole run, across restarts and changes of replicas.
"""

from __future__ import annotations

from txndb.sim.machine.host import SimHost


class RaftWatch:
    """Remembers the Raft leaders and applied entries seen during a run, and reports any that contradict each other."""

    def __init__(self) -> None:
        self._leaders: dict[tuple[int, int], int] = {}
        """(range, term) -> the machine that led it."""
        self._terms: dict[tuple[int, int], tuple[int, int]] = {}
        """(range, index) -> (term of the applied entry, the machine that was first seen to have applied it)."""
        self._seen: dict[int, dict[int, int]] = {}
        """Machine -> range id -> the highest applied log index that has been checked for the machine's
        current process.
        """

    def look(self, host: SimHost) -> str:
        """Check a machine's Raft leaders and applied entries against all seen so far. Return a violation, or ""."""
        core = host.core
        if core is None:
            return ""
        for range_id, term in core.leader_terms().items():
            first = self._leaders.setdefault((range_id, term), host.machine)
            if first != host.machine:
                return f"election safety: n{first} and n{host.machine} led range {range_id} in term {term}"
        seen = self._seen.setdefault(host.machine, {})
        for range_id, entries in core.applied(seen).items():
            for index, term in entries:
                known = self._terms.setdefault((range_id, index), (term, host.machine))
                if known[0] != term:
                    return (
                        f"state machine safety: range {range_id} has at index {index} an entry of term {known[0]} "
                        f"on n{known[1]} and one of term {term} on n{host.machine}, both applied"
                    )
            seen[range_id] = entries[-1][0]
        return ""

    @staticmethod
    def compare_leases(hosts: list[SimHost]) -> str:
        """Check that no two machines hold the same lease now. Return a violation, or an empty string."""
        holders: dict[int, int] = {}
        for host in hosts:
            if host.core is None or not host.ready:
                continue
            for range_id in host.core.leases():
                other = holders.setdefault(range_id, host.machine)
                if other != host.machine:
                    return f"leases: n{other} and n{host.machine} both hold the lease of range {range_id}"
        return ""

    def forget(self, machine: int) -> None:
        """Forget how far a machine's log was checked, so that its next process is checked from the beginning."""
        self._seen.pop(machine, None)
