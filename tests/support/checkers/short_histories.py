"""A short notation for histories: one `process type f value` per line, where the value is optional JSON.

    0 invoke write 1
    0 ok write 1
    1 invoke read
    1 info read

A word `key=…` before the value sets the operation's key. The word `error` at the end marks an error.
"""

from __future__ import annotations

import json

from txndb.checkers.history import Op


def script(text: str) -> list[Op]:
    """Parse `process type f value` entries, separated by newlines or semicolons, into a history of operations."""
    ops: list[Op] = []
    for line in text.replace(";", "\n").splitlines():
        if line.strip():
            process, kind, f, *rest = line.split(maxsplit=3)
            value = rest[0] if rest else "null"
            key, error = None, None
            if value.startswith("key="):
                name, _, value = value.partition(" ")
                key = json.loads(name.removeprefix("key="))
            if value.endswith("error"):
                value, error = value.removesuffix("error"), "error"
            ops.append(
                Op(len(ops), int(process), kind, f, json.loads(value.strip() or "null"), key, error=error)
            )
    return ops
