"""Lists the public names of whichever txndb can be imported, as `docs/reference/public-interface.md` defines them.

A test runs this file as a script on an earlier release, so it imports nothing from `tests`.
"""

from __future__ import annotations

import importlib
import inspect
import json
import re
from dataclasses import asdict, dataclass, field
from enum import Enum

import click

MODULES = ("txndb", "txndb.aio", "txndb.client", "txndb.dask", "txndb.sqlalchemy", "txndb.testing.world")
"""The modules whose `__all__` is public."""
SINGLE_NAMES = {
    "txndb.errors": ("UniqueViolation", "lookup"),
    "txndb.testing.cluster": ("RealCluster",),
    "txndb.testing.errors": ("ExplorationError", "UnrepeatableWarning", "UsageError", "WorldError"),
    "txndb.testing.plugin": ("txndb_cluster", "txndb_world"),
}
_POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


@dataclass
class Interface:
    offered: list[str] = field(default_factory=list)
    """Everything that a program may rely on, such as a name, or the position or default of a parameter."""
    required: list[tuple[str, str]] = field(default_factory=list)
    """The functions and commands with each parameter that a program must give."""

    def add_object(self, name: str, value: object) -> None:
        self.offered.append(name)
        if not (getattr(value, "__module__", None) or "").startswith("txndb"):
            return
        if inspect.isclass(value):
            self._add_class(name, value)
        elif inspect.isfunction(value):
            self._add_parameters(name, value)

    def _add_class(self, name: str, value: type) -> None:
        bases = [base.__name__ for base in value.__mro__ if issubclass(base, BaseException)]
        self.offered += [f"{name} is caught as {base}" for base in bases]
        for attribute in dir(value):
            if attribute.startswith("_") and not inspect.isfunction(getattr(value, attribute, None)):
                continue
            if not attribute.startswith("_") or attribute.endswith("__"):
                member = getattr(value, attribute, None)
                self.add_object(f"{name}.{attribute}", None if isinstance(member, type | Enum) else member)

    def _add_parameters(self, name: str, function: object) -> None:
        for position, parameter in enumerate(inspect.signature(function).parameters.values()):
            if parameter.kind in _POSITIONAL:
                self.offered.append(f"{name} takes {parameter.name} at position {position}")
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                self.offered.append(f"{name} takes any {parameter.kind.description} arguments")
                continue
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                self.offered.append(f"{name} takes {parameter.name} by name")
            if parameter.default is parameter.empty:
                self.required.append((name, parameter.name))
            else:
                self.offered.append(f"{name} has the default {parameter.name}={_stable(parameter.default)}")

    def add_command(self, name: str, command: click.Command) -> None:
        self.offered.append(name)
        for parameter in command.params:
            self.offered += [
                f"{name} {spelling}" for spelling in (*parameter.opts, *parameter.secondary_opts)
            ]
            choices = getattr(parameter.type, "choices", ())
            self.offered += [f"{name} {parameter.opts[0]} {choice}" for choice in choices]
            if parameter.required:
                self.required.append((name, parameter.opts[0]))
            elif isinstance(parameter.default, str | int | float):
                self.offered.append(f"{name} has the default {parameter.opts[0]} {parameter.default}")
        if isinstance(command, click.Group):
            context = click.Context(command)
            for word in command.list_commands(context):
                self.add_command(f"{name} {word}", command.get_command(context, word))

    def breaks_of(self, earlier: Interface) -> list[str]:
        """Describe what a program that was written for an earlier interface would miss in this one."""
        known, was_required = set(earlier.offered), set(map(tuple, earlier.required))
        lost = [f"no longer true: {fact}" for fact in sorted(known - set(self.offered))]
        return lost + [
            f"{name} now requires {parameter}"
            for name, parameter in self.required
            if name in known and (name, parameter) not in was_required
        ]


def _stable(value: object) -> str:
    return re.sub(r" at 0x\w+", "", repr(value))


def imported_interface() -> Interface:
    interface = Interface()
    names = {path: importlib.import_module(path).__all__ for path in MODULES} | SINGLE_NAMES
    for path, attributes in names.items():
        for attribute in attributes:
            module = importlib.import_module(path)
            if path in MODULES or hasattr(module, attribute):  # An earlier release may lack a single name.
                interface.add_object(f"{path}.{attribute}", getattr(module, attribute))
    interface.add_command("txndb", importlib.import_module("txndb.shell.cli").main)
    return interface


if __name__ == "__main__":
    print(json.dumps(asdict(imported_interface())))
