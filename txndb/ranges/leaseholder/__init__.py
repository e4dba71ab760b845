"""The leaseholder of a range: the leader that answers requests during one Raft term.

The leaseholder is a state machine without I/O. Its inputs are requests, applied log entries and timers. Its outputs are
Raft proposals and the values in `txndb.ranges.outputs`. `txndb.ranges.replica` creates one for each term that it leads.

A request is answered at once, proposed, or parked. A proposed request is answered after its log entry has applied. A
parked request is dispatched again from its beginning when its wait ends, so every check is repeated after every wait.

`core.Leaseholder` checks the lease, and passes each request through the table in `dispatch` to a function in one of
these modules:

| Module | Requests |
|---|---|
| `locking_reads` | the reads of read-write transactions, their validation, and the release of their locks |
| `prefetching` | the locks and reads that a statement requests before it writes |
| `snapshot_reads` | reads at a timestamp, which take no locks |
| `at_once` | the reads and locks of a statement by key on this node, which need no request |
| `commits` | one-phase commits and prepares, with the help of `commit_locks` |
| `outcomes` | decisions, recovery and fences, which record whether a transaction committed |
| `resolution` | requests that make prepared writes visible, or drop them |
| `ingest` | bulk writes that bypass the commit protocol |
| `splits`, `merges` | changes of the range's boundaries |

These functions keep no state. They are given the leaseholder's `Parts`, each of which owns one kind of state:

| Module | State |
|---|---|
| `timestamps` | `read_ts`, and every comparison of a timestamp with the clock |
| `closed_timestamps` | how long timestamps are closed, so that followers can serve historical reads |
| `commit_wait` | the commits that have applied, but must not be visible yet |
| `locking` | the requests that wait for locks |
| `recalls` | the entries that are about to be taken from their gateways |
| `waits` | all other parked requests |
| `proposals` | the commands that are proposed and have not applied |
| `boundaries` | the split or merge in progress |
| `throttle` | the pause before the next write |

`takeover` and `reclaim` fill the lock table when the term begins, and `liveness` finds the locks of dead gateways. The
rule ids in comments, such as (T3), are defined in `docs/architecture`.
"""

from txndb.ranges.leaseholder.core import Leaseholder
from txndb.ranges.outputs import Handle, Handover
from txndb.ranges.reading import Matcher

__all__ = ["Handle", "Handover", "Leaseholder", "Matcher"]
