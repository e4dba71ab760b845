"""The harnesses that the benchmarks share.

| Module | Subject |
|---|---|
| `clusters` | temporary clusters of txndb nodes |
| `builds` | other commits and installations of txndb |
| `rounds` | alternating rounds, and ratios with confidence intervals |
| `postgres` | PostgreSQL's servers and programs |
| `pgbench` | running pgbench and other load generators |
| `processor` | the processor time of other processes |
| `transactions` | the pgbench, sysbench and TPC-C workloads |
| `application` | clients without a retry loop, which observe failovers |
| `simple_queries` | a client that does not prepare its statements |
| `delay` | a proxy that imitates the network between hosts |
| `counted_node` | a node that counts its messages and calls, for `ledger.py` |
| `publish` | the tables of the manual, which only `report.py` writes |
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
