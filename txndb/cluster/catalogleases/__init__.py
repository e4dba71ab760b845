"""Catalog leases: a node's permission to use a catalog version within a range of commit times (rules D1–D6, D9).

Each node holds one lease, a row of range 1: (number, expiry). While it lasts, statements bind against the cached
catalog without any request, and every user's final timestamp lies in [not_before, not_after], checked where it
becomes final. A DDL transaction ends the leases for what it changes as the last steps of its commit:

1. It asks each holder whether an older transaction uses a changed object, until none does. This blocks no transaction.
2. It locks the version row exclusively, so that no lease can be acquired, and asks each holder to end its lease for the
   changed objects. Younger users are wounded. New users of those objects wait for a newer lease.
3. It commits above every returned `used_ts` and every expiry not returned.

No-wound users are not wounded, because a metadata lock has shut them out between steps 1 and 2 (Y5).

The holders then acquire a lease on the new version, and carry over the transactions that use no changed object.
DDL on a session's temporary objects takes these steps only with its own node (D12).

`core.NodeLeases` is the interface for sessions. It assembles these parts:

| Module | Job |
|---|---|
| `rows`, `messages` | define the stored lease rows and the messages between nodes |
| `shares` | defines a lease in memory, and each transaction's share of it |
| `table` | records which leases this node may use, and for which objects |
| `acquirer` | runs the transaction that acquires or renews the lease |
| `installer` | loads the catalog for an acquired lease, and puts the lease into use |
| `revoker` | takes the three steps above for a DDL on this node, with the help of `calls` and `waits` |
| `holder` | serves the requests of DDL to this node |
| `users` | finds, wounds and waits for the transactions that use a lease |
| `requests`, `announced` | request this node's metadata locks, and make its statements wait for those of all nodes |

Invariants (`validate` checks 1, 3 and 7 to 9):
1. A lease is usable only once its acquisition is known to have committed. It is not usable for objects that it was
   ended for, or at all once the node has given it up (D3, D5).
2. An object that a lease was ended for has no user left that could commit at or above `used_ts`: its users ended, were
   wounded, are snapshots at or below it, or have an unknown outcome and end by `used_ts` (D2, D4).
3. An acquisition has the age of the oldest transaction that waits for it (D6).
4. Only the process that acquired a lease returns it, because an earlier process's commits may still succeed up to its
   expiry (D4).
5. A DDL commits on the version it was bound against, or on one where its read set is unchanged. It compares the
   versions under its exclusive lock (D2, D9).
6. An older user never loses to a younger DDL, unless it has read a whole list that the DDL changes. While the DDL waits
   for such a user, the lease is renewed with the user's age (D6). The renewal needs the version row, so it wounds the
   DDL, which restarts and asks again. All users then hold the lease as before (D3: the version is unchanged). A DDL
   that is proposed is not wounded (C3): by then every lease was returned or has expired.
7. Two versions of a permanent object are never usable at the same timestamp: for those that a later version changes, a
   lease on an earlier version ends before the later one was first read.
8. Every look-up that a read-write transaction keeps has the same result in its lease's current version (D9, Y7).
9. A READ COMMITTED transaction counts as a writer of every table of which it has buffered a row (Y7).

Clocks only decide when to renew; safety rests on timestamps (D1). A DDL waits for an idle older transaction as for any
lock holder, up to the lock timeout.
"""

from txndb.cluster.catalogleases.core import NodeLeases

__all__ = ["NodeLeases"]
