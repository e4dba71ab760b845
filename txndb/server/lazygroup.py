"""A Click group that imports each command on first use, so that running one command does not load the others."""

from __future__ import annotations

import importlib
from typing import Any

import click

Commands = dict[str, tuple[str, str, str]]
"""Maps a command's name to its module, its attribute there, and one line of help."""


class LazyGroup(click.Group):
    """A Click group that lists its commands without importing them."""

    def __init__(self, *args: Any, commands_by_name: Commands, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._by_name = commands_by_name

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._by_name)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        found = self._by_name.get(cmd_name)
        if found is None:
            return None
        module, attribute, _ = found
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, _, text) in self._by_name.items()])
