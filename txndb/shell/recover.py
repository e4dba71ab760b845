"""The command `node recover`, the front end of `txndb.cluster.quorum_recovery`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from txndb.encoding.keys import KEY_MAX, decode_table_prefix, encode_int
from txndb.errors import StoreError, TxndbError
from txndb.ids import NodeId, physical_us
from txndb.server.cli import fail, require_node_platform

if TYPE_CHECKING:
    from txndb.cluster.quorum_recovery import QuorumRecovery
    from txndb.ranges.descriptor import RangeDescriptor

_WARNING: Final = """\
A transaction over several ranges may be left in part, and indexes may disagree with their tables.
Check the data afterwards, or restore a backup instead. The lost nodes can never come back."""


def _numbers(_context: click.Context, _parameter: click.Parameter, texts: Sequence[str]) -> list[int]:
    try:
        return [int(part) for text in texts for part in text.split(",")]
    except ValueError:
        raise click.BadParameter("expected numbers, as in 2,3") from None


@click.command()
@click.option(
    "--data",
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="A stopped node's.",
)
@click.option(
    "--lost",
    required=True,
    multiple=True,
    callback=_numbers,
    metavar="IDS",
    help="The nodes that are gone for good.",
)
@click.option(
    "--range",
    "chosen",
    multiple=True,
    callback=_numbers,
    metavar="IDS",
    help="Only these, whoever else has them.",
)
@click.option("--yes", is_flag=True, help="Do it; without, only say what would be done.")
def recover(data: Path, lost: list[int], chosen: list[int], yes: bool) -> None:
    """Recover ranges that have lost their quorum for good. Commits may be missing afterwards."""
    require_node_platform()
    try:
        asyncio.run(_run(data, [NodeId(one) for one in lost], chosen, yes))
    except TxndbError as error:
        fail(f"{error.message}. {error.hint}".strip(), 1)


async def _run(path: Path, lost: list[NodeId], chosen: list[int], yes: bool) -> None:
    from txndb.cluster.quorum_recovery import QuorumRecovery
    from txndb.server.disk.datadir import DataDir
    from txndb.server.disk.machinedir import MachineDir
    from txndb.server.embedded import NoPeers
    from txndb.server.environment import RealEnvironment
    from txndb.server.timesource import make_time_source

    if not (path / "engine").is_dir():
        raise StoreError(f"{path} holds no node's data")
    machine = MachineDir(path)
    if others := [str(machine.path_of(number)) for number in machine.stored() if number > 1]:
        click.echo(f"This concerns process 1 only. Run the command for the others too: {', '.join(others)}")
    with closing(DataDir.open(path)) as data:
        environment = RealEnvironment(data, make_time_source("auto"), NoPeers())
        try:
            with (
                closing(environment.open_engine()) as engine,
                closing(QuorumRecovery(environment, engine, lost, chosen)) as recovery,
            ):
                if not _print_findings(recovery):
                    click.echo(f"Node {recovery.node} has nothing to recover.")
                elif yes:
                    count = len(recovery.recover())
                    click.echo(f"{_WARNING}\nRanges recovered: {count}. Start the node again.")
                else:
                    click.echo(f"{_WARNING}\nNothing was changed. To recover, repeat the command with --yes.")
        finally:
            await environment.close()


def _print_findings(recovery: QuorumRecovery) -> bool:
    """Print the findings, and return whether any range can be recovered here."""
    from txndb.sql.catalog.store import NEXT_ID_KEY

    findings = recovery.findings()
    for one in findings:
        newest = datetime.fromtimestamp(physical_us(one.newest_ts) / 1e6, UTC)
        click.echo(f"{_describe_range(one.descriptor)} has no quorum.")
        click.echo(
            f"  Its newest commit here is of {newest:%Y-%m-%d %H:%M:%S.%f} UTC; later ones may be missing."
        )
        if one.unapplied_count or one.prepared_count:
            click.echo(
                f"  Entries taken as committed: {one.unapplied_count}. Undecided transactions: {one.prepared_count}."
            )
        if one.descriptor.contains(NEXT_ID_KEY):
            click.echo(
                "  Sequences may have fallen back: set each above its column's highest value with setval()."
            )
        if one.left_because:
            click.echo(f"  Not recovered here: {one.left_because}.")
    for other in recovery.ranges_without_state():
        click.echo(f"{_describe_range(other)} has no quorum, and no replica here.")
    return any(not one.left_because for one in findings)


def _describe_range(one: RangeDescriptor) -> str:
    def place(key: bytes) -> str:
        found = decode_table_prefix(key) or decode_table_prefix(
            key + encode_int(0)
        )  # a table's start names no index
        return f"the table with oid {found[0]}" if found else "the end" if key == KEY_MAX else "the catalog"

    nodes = ", ".join(map(str, one.nodes()))
    return f"Range {one.range_id} (from {place(one.start)} to {place(one.end)}; nodes {nodes})"
