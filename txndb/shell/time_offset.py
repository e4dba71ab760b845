"""The command `node time-offset`, which shows and sets the offset of database time on stopped nodes (rule T9)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click

from txndb.exceptions import StoreError, TxndbError
from txndb.primitives.ids import TIMESTAMP_MAX, physical_us
from txndb.resources.limits import CATALOG_LEASE_BOUNDS, CATALOG_LEASE_US
from txndb.server.cli import fail, key_file_option, require_node_platform

if TYPE_CHECKING:
    from txndb.cluster.identity import Identity
    from txndb.storage.versioned import VersionedEngine


class _StoppedNode(NamedTuple):
    path: Path
    engine: VersionedEngine
    identity: Identity
    wall_us: int
    needed_s: int
    """The smallest offset, in whole seconds, that passes the node's timestamps."""


@click.command("time-offset")
@click.option(
    "--data",
    "paths",
    required=True,
    multiple=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="The data directory of a stopped node. Repeat the option for each node of this machine.",
)
@click.option(
    "--set",
    "offset_s",
    type=click.IntRange(min=0),
    metavar="SECONDS",
    help="Store this offset. Without this option, nothing is changed.",
)
@key_file_option
def time_offset(paths: Sequence[Path], offset_s: int | None, key_file: Path | None) -> None:
    """Let a cluster serve again whose timestamps lie in the future, because its clocks were ahead.

    Correct the clocks and stop all nodes. Run this command for every node, to see the offset that it needs. Then run it
    again for every node, with the largest of these offsets in --set, and start the nodes.
    """
    require_node_platform()
    try:
        asyncio.run(_run(paths, offset_s, key_file))
    except TxndbError as error:
        fail(f"{error.message}. {error.hint}".strip(), 1)


async def _run(paths: Sequence[Path], offset_s: int | None, key_file: Path | None) -> None:
    from txndb.server.disk.encryption import opened_for_repair
    from txndb.server.disk.machinedir import MachineDir

    async with AsyncExitStack() as stack:
        nodes = []
        for given in dict.fromkeys(path.resolve() for path in paths):
            path = stack.enter_context(opened_for_repair(given, key_file, click.echo))
            if not (path / "engine").exists():
                raise StoreError(f"{path} is not a node's data directory")
            machine = MachineDir(path)
            further = [machine.path_of(number) for number in machine.stored() if number > 1]
            nodes += [_open(stack, process_path) for process_path in (path, *further)]
        for node in nodes:
            click.echo(
                f"Node {node.identity.node} ({node.path}) has an offset of "
                f"{node.identity.time_offset_us // 1_000_000} s, and needs at least {node.needed_s} s."
            )
        if offset_s is None:
            click.echo(
                "Nothing was changed. Give every node the largest offset that any of them needs, with --set."
            )
        else:
            _store(nodes, offset_s)
            click.echo(f"The offset is now {offset_s} s. Start the nodes once all of them have this offset.")


def _open(stack: AsyncExitStack, path: Path) -> _StoppedNode:
    from txndb.cluster.clocks.offset import highest_stored_us, smallest_offset_us
    from txndb.cluster.identity import load_identity
    from txndb.cluster.members.old_clusters import lifted
    from txndb.cluster.replicas.opening import open_log
    from txndb.server.disk.datadir import DataDir
    from txndb.server.embedded import NoPeers
    from txndb.server.environment import RealEnvironment
    from txndb.server.timesource import make_time_source

    data = stack.enter_context(closing(DataDir.open(path)))
    environment = RealEnvironment(data, make_time_source("auto"), NoPeers())
    stack.push_async_callback(environment.close)
    engine = stack.enter_context(closing(environment.open_engine()))
    identity = load_identity(engine)
    if identity is None:
        raise StoreError(f"{path} contains no initialized node")
    with closing(open_log(environment, identity.store_id, create=False)) as log:
        highest_us = highest_stored_us(engine, log)
    wall_us = environment.time.wall_us()
    lease_us = max(CATALOG_LEASE_US, CATALOG_LEASE_BOUNDS * identity.latest_bound_us)
    needed_us = smallest_offset_us(highest_us, wall_us, lease_us)
    return _StoppedNode(path, engine, lifted(identity), wall_us, needed_s=-(-needed_us // 1_000_000))


def _store(nodes: Sequence[_StoppedNode], offset_s: int) -> None:
    from txndb.cluster.clocks.offset import with_offset
    from txndb.cluster.identity import save_identity

    offset_us = offset_s * 1_000_000
    for node in nodes:
        if offset_s < node.needed_s:
            raise StoreError(
                f"an offset of {offset_s} s is too small for node {node.identity.node}",
                hint=f"Use at least {node.needed_s} s on all nodes. If the others have the smaller offset already, "
                "leave this node stopped and try again later: the offset that it needs falls as time passes.",
            )
        if node.wall_us + offset_us >= physical_us(TIMESTAMP_MAX):
            raise StoreError(f"an offset of {offset_s} s leads beyond the year 2112, where timestamps end")
    for node in nodes:
        if node.identity.time_offset_us != offset_us:
            save_identity(node.engine, with_offset(node.identity, offset_us, node.wall_us))
            node.engine.sync()
