"""`txndb jepsen`: the simulator's workloads and checkers against real node processes, under real faults.

`client` connects to nodes over pgwire, `fleet` controls their processes, `links` and `namespaces` break the network
between them, `nemesis` schedules the faults, `run` runs a round, and `report` and `plot` show the results. Nodes
contain no code for any of this.
"""
