"""Calls every built-in function, operator, aggregate and cast with very large arguments.

    python -m tests.fuzz.large_arguments [--every N] [--megabytes N] [--patience SECONDS] [PATTERN]

A call must charge its memory before it uses it, and must yield or fail within about a second. `calls` lists the calls,
`values` builds their arguments, and `measure` runs and judges them. It compares the process's peak memory with what
the call has charged, and times each turn on the event loop. A call that yields is canceled early, so use `--patience`
to reach the later phases of a new function.
"""
