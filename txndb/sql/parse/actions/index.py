"""The table of all parser actions, keyed by their names in the grammar."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from pkgutil import iter_modules
from types import FunctionType
from typing import Any, Final

from txndb.sql.parse import actions
from txndb.sql.parse.actions.context import NodeBuilder


def _by_name() -> dict[str, Callable[..., Any]]:
    """Collect the public functions and node builders of this package's other modules."""
    found: dict[str, Callable[..., Any]] = {}
    for subject in sorted({module.name for module in iter_modules(actions.__path__)} - {"context", "index"}):
        module = import_module(f"{actions.__name__}.{subject}")
        for name, value in vars(module).items():
            is_own_function = isinstance(value, FunctionType) and value.__module__ == module.__name__
            if (is_own_function or isinstance(value, NodeBuilder)) and name[0] != "_":
                assert found.get(name, value) is value, f"two actions are called {name}"
                found[name] = value
    return found


ACTIONS: Final = _by_name()
