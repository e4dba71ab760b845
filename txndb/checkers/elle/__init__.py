"""The Elle checker, which finds the isolation levels that a history of transactions violates.

Source: Kingsbury, Alvaro: "Elle: Inferring Isolation Anomalies from Experimental Observations" (VLDB 2020), on the
definitions of Adya, "Weak Consistency" (1999).

    txns       operations of a history -> transactions
    lists      the version order of keys that hold lists (append), and what its reads prove
    registers  the version order of keys that hold one value (rw), as far as it can be known
    orders     process and real-time order, the latter as its transitive reduction
    graph      the dependency graph: strong components, shortest paths, reachability
    cycles     cycles in it, and their names: G0, G1c, G-single, G-nonadjacent, G2, with -process and -realtime
    levels     the lattice of isolation levels and what each anomaly rules out
    explain    an anomaly in words
    judge      the entry points: `check_append`, `check_rw`
    plot       cycles as DOT and SVG

The checker is sound: if it reports an anomaly, no execution at the excluded levels could have produced the history.
It can miss anomalies, because registers do not reveal the order of their versions, and unread writes leave no trace.
`valid` therefore means only that the history does not contradict the level.
"""

from txndb.checkers.elle.judge import check_append, check_rw

__all__ = ["check_append", "check_rw"]
