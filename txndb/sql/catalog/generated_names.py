"""The names that objects and constraints get if their definition gives none."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from txndb.sql.types.representations import NAME_BYTES_MAX


def generated_name(parts: list[str], suffix: str, is_taken: Callable[[str], bool]) -> str:
    """Generate a name such as `orders_id_key` from a table name, column names and a suffix, as PostgreSQL does.

    If the name is taken, a number is appended. If it is too long, the longer of its table part and its column part is
    shortened until it fits.
    """
    for number in count():
        tail = f"{suffix}{number or ''}"
        heads = [parts[0].encode(), "_".join(parts[1:]).encode()]
        while sum(len(head) + 1 for head in heads if head) + len(tail) > NAME_BYTES_MAX:
            longer = int(len(heads[0]) <= len(heads[1]))
            heads[longer] = heads[longer][:-1]
        name = "_".join([*(head.decode(errors="ignore") for head in heads if head), tail])
        if not is_taken(name):
            break
    return name
