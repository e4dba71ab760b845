"""The table of all parser actions, keyed by their names in the grammar."""

from __future__ import annotations

from collections.abc import Callable
from types import FunctionType, ModuleType
from typing import Any, Final

from txndb.sql.parse.actions import (
    acl,
    alter,
    calls,
    cluster,
    copying,
    cursors,
    dml,
    indexes,
    joins,
    maintenance,
    merge,
    objects,
    operators,
    partitions,
    primaries,
    queries,
    routines,
    settings,
    tables,
    transactions,
    triggers,
    typenames,
    usertypes,
    views,
    words,
)


def _by_name(*subjects: ModuleType) -> dict[str, Callable[..., Any]]:
    found: dict[str, Callable[..., Any]] = {}
    for subject in subjects:
        for name, value in vars(subject).items():
            if isinstance(value, FunctionType) and value.__module__ == subject.__name__ and name[0] != "_":
                assert name not in found, f"two actions are called {name}"
                found[name] = value
    return found


ACTIONS: Final = _by_name(
    alter,
    calls,
    dml,
    cluster,
    copying,
    cursors,
    partitions,
    indexes,
    joins,
    maintenance,
    merge,
    objects,
    operators,
    primaries,
    queries,
    acl,
    routines,
    settings,
    tables,
    transactions,
    triggers,
    typenames,
    usertypes,
    views,
    words,
)
