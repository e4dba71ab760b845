"""The former names of modules that have moved, which programs written for an earlier release still import.

A former name gives the same module object as the current one, so classes keep their identity, and a patch through one
name shows through the other. txndb itself imports only the current names.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final

ALIASES: Final = {
    "txndb.connection_strings": "txndb.text.connection_strings",
    "txndb.datum": "txndb.primitives.datum",
    "txndb.ids": "txndb.primitives.ids",
    "txndb.keyword_strings": "txndb.text.connection_strings",
    "txndb.kinds": "txndb.primitives.kinds",
    "txndb.lexical": "txndb.text.lexical",
    "txndb.limits": "txndb.resources.limits",
    "txndb.memory": "txndb.memory.budget",
    "txndb.platform": "txndb.host.platform",
    "txndb.saslprep": "txndb.text.saslprep",
    "txndb.scheduler": "txndb.resources.scheduler",
    "txndb.silence": "txndb.host.silence",
    "txndb.sqlstate": "txndb.errors.sqlstate",
    "txndb.versions": "txndb.releases.versions",
}


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It comes last, so Python asks it only for modules that do not exist."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in ALIASES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(ALIASES[module.__name__])


def names_of_former_module(package: str) -> Callable[[str], Any]:
    """Return the `__getattr__` (PEP 562) of a package that has taken the name of a module, and must offer its names."""

    def look_up(name: str) -> Any:
        if find_spec(f"{package}.{name}") is not None:
            return importlib.import_module(f"{package}.{name}")
        module = importlib.import_module(ALIASES[package])
        if name == "__all__":
            return [public for public in vars(module) if not public.startswith("_")]
        return getattr(module, name)

    return look_up
