"""The console script `txndb`: all commands in one program."""

from __future__ import annotations

import warnings
from typing import Final

import click

from txndb.host.platform import use_utf8_for_pipes
from txndb.server.cli import COMMANDS as SERVER
from txndb.server.cli import require_node_platform
from txndb.server.lazygroup import Commands, LazyGroup

_COMMANDS: Final[Commands] = {
    "start": SERVER["start"],
    "demo": SERVER["demo"],
    "sql": ("txndb.shell.main", "command", "Open the SQL shell."),
    "backup": ("txndb.shell.backup", "command", "Take, list, verify and restore backups."),
    "migrate": ("txndb.migrate.cli", "command", "Move a live database from or to PostgreSQL."),
    "node": ("txndb.shell.nodes", "command", "List, drain and remove the nodes of a cluster."),
    "cert": ("txndb.tls.cli", "command", "Make certificates for nodes and clients."),
    "bench": SERVER["bench"],
    "sim": ("txndb.sim.cli", "sim", "Run the cluster in the simulator, from a seed."),
    "jepsen": (
        "txndb.testing.jepsen.cli",
        "command",
        "Test real node processes under injected faults.",
    ),
    "check": ("txndb.checkers.cli", "check", "Check a recorded history of operations."),
}
_CLIENTS: Final = ("sql", "backup", "migrate", "node", "bench")


def _show_warning(message: Warning | str, *_: object, **__: object) -> None:
    """Print a warning of the driver without its position in the source code."""
    click.echo(f"WARNING:  {message}", err=True)


def _show_version(context: click.Context, _: click.Parameter, is_given: bool) -> None:
    if is_given and not context.resilient_parsing:
        from txndb.releases import build  # Its imports would slow down every other command.

        click.echo(f"txndb, version {build.describe()}")
        context.exit()


class _Commands(LazyGroup):
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in ("sim", "jepsen"):  # Their modules import those of a node.
            require_node_platform()
        return super().get_command(ctx, cmd_name)


@click.group(
    cls=_Commands, commands_by_name=_COMMANDS, context_settings={"help_option_names": ["-h", "--help"]}
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
def main() -> None:
    """txndb: a distributed transactional SQL database."""
    use_utf8_for_pipes()
    context = click.get_current_context()
    if context.invoked_subcommand in _CLIENTS:
        context.with_resource(warnings.catch_warnings())
        warnings.showwarning = _show_warning


if __name__ == "__main__":
    main()
