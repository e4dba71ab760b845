"""Test workloads: the SQL that clients run, and the checks on the resulting history."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from txndb.workloads.analytics import Analytics
from txndb.workloads.api import Workload as Workload
from txndb.workloads.append import Append
from txndb.workloads.bank import Bank
from txndb.workloads.batches import Batches
from txndb.workloads.comments import Comments
from txndb.workloads.counter import Counter
from txndb.workloads.cycle import Cycle
from txndb.workloads.ddl import Ddl
from txndb.workloads.g2 import G2
from txndb.workloads.locks import Locks
from txndb.workloads.longfork import LongFork
from txndb.workloads.migrations import Migrations
from txndb.workloads.monotonic import Monotonic
from txndb.workloads.multiregister import MultiRegister
from txndb.workloads.mutex import Mutex
from txndb.workloads.orderedids import OrderedIds
from txndb.workloads.parents import Parents
from txndb.workloads.paths import Paths
from txndb.workloads.queue import Queue
from txndb.workloads.readers import Readers
from txndb.workloads.register import Register
from txndb.workloads.restarts import Restarts
from txndb.workloads.rw import Rw
from txndb.workloads.sequential import Sequential
from txndb.workloads.sets import SetFull, SetWorkload
from txndb.workloads.skew import Skew
from txndb.workloads.snapshots import Snapshots
from txndb.workloads.uniqueids import UniqueIds

MAKERS: Final[dict[str, Callable[[Random], Workload]]] = {
    "analytics": Analytics,
    "append": Append,
    "bank": Bank,
    "batches": Batches,
    "comments": Comments,
    "counter": Counter,
    "cycle": Cycle,
    "ddl": Ddl,
    "g2": G2,
    "locks": Locks,
    "long-fork": LongFork,
    "migrations": Migrations,
    "monotonic": Monotonic,
    "multi-register": MultiRegister,
    "mutex": Mutex,
    "ordered-ids": OrderedIds,
    "parents": Parents,
    "paths": Paths,
    "queue": Queue,
    "readers": Readers,
    "register": Register,
    "restarts": Restarts,
    "rw": Rw,
    "sequential": Sequential,
    "set": SetWorkload,
    "set-full": SetFull,
    "skew": Skew,
    "snapshots": Snapshots,
    "unique-ids": UniqueIds,
}
