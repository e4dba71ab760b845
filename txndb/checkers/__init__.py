"""History checkers: each takes a history of client operations and reports its anomalies.

They do not depend on the database. Each is tested against histories with known verdicts, and against histories that are
deliberately wrong. The modules, from the bottom up:

    verdict             the result type of every checker
    reader, calls       parse a file into operations, pair them into calls, and split them by key
    linearizability     two algorithms that search for a linearization; `objects` explains their verdicts
    register, kv, mutex, counter, multiregister
                        objects that must be linearizable
    sets, queues, monotonic, uniqueids, sequential, cycle, balances, bank, schema
                        invariants that can be checked without a search
    elle, longfork, g2, comments
                        checks of the order of transactions
    models              the registry of all checkers by name
"""
