"""Runs a statement that reads and writes a few rows by their keys as one function that needs no task.

| Module | Job |
|---|---|
| `plans` | recognizes such a statement, and compiles its function from the parts of its ordinary operators |
| `rows`, `writes` | the functions that find rows, and those that insert, update and delete them |
| `access` | the interface through which these functions get stored values |
| `run` | runs a function in a transaction or snapshot; `session.shortcuts.batching` does so for a batch |

A function returns its rows and writes, and has no effect but the locks that it asks for. If a value needs a request,
the function, which is a generator, pauses until the value has arrived. It handles only success: the general executor
runs whatever fails or is unusual, and so reports every error (rule B8).
"""
