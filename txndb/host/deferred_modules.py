"""Puts off the import of a module until one of its names is used.

The module's package gets a stand-in as its attribute, which `from package import module` returns. So importers are
written as usual, and a process that defers nothing is unaffected. Any other form of import loads the module at once.
Unlike Python 3.11's `LazyLoader`, this is safe with threads, because the first use is an ordinary import.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any


class _StandIn:
    """Passes every access on to a module, so a patch of either shows through both."""

    __slots__ = ("_module_name",)

    def __init__(self, module_name: str) -> None:
        object.__setattr__(self, "_module_name", module_name)

    def __getattr__(self, name: str) -> Any:
        return getattr(import_module(self._module_name), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(import_module(self._module_name), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(import_module(self._module_name), name)


def defer_import(name: str) -> None:
    """Defer the import of a package's module, unless it has been imported already."""
    package, _, module = name.rpartition(".")
    vars(import_module(package)).setdefault(module, _StandIn(name))
