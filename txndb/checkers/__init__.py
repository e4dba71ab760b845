"""History checkers: each takes a history and reports its anomalies. They know nothing of the database.

Each is tested against histories with known verdicts and against hand-made wrong ones. From the bottom up:

    verdict             the result type of every checker
    reader, calls       a file -> operations -> calls, split by key
    linearizability     the two searches; `objects` explains their verdicts
    register, kv, mutex, counter, multiregister
                        objects that must be linearizable
    sets, queues, monotonic, uniqueids, sequential, cycle, balances, bank, schema
                        invariants, decided without a search
    elle, longfork, g2, comments
                        orders of transactions
    models              all of them by name
"""
