"""The `txndb node` commands, which list nodes from `txndb_internal.nodes` and run ALTER NODE with a progress bar."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Final, NamedTuple

import click
from rich.console import Console
from rich.progress import Progress

from txndb.client import Connection, Error
from txndb.server.cli import fail
from txndb.shell.main import open_target
from txndb.shell.recover import recover
from txndb.shell.time_offset import time_offset

_POLL_S: Final = 0.2
_STALLED_S: Final = 30.0
_INTERRUPTED: Final = 130

_node = click.argument("node", metavar="ID", type=click.IntRange(1, (1 << 31) - 1))
_url = click.option("--url", help="The URL of any node, as for `txndb sql`.")
_no_wait = click.option("--no-wait", is_flag=True, help="Return at once. The cluster continues the work.")


class NodeRow(NamedTuple):
    """A row of `txndb_internal.nodes`."""

    node_id: int
    address: str | None
    locality: str | None
    liveness: str
    membership: str
    replicas: int
    leases: int
    load: int
    is_gateway: bool


@contextmanager
def _cluster(url: str | None) -> Iterator[Connection]:
    try:
        with closing(open_target(url)) as conn:
            yield conn
    except Error as error:
        fail(f"{error.message}. {error.hint}".strip(), 1)
    except KeyboardInterrupt:
        fail(
            "Interrupted. The cluster continues the work; repeat the command to see its progress.",
            _INTERRUPTED,
        )


def _members(conn: Connection) -> list[NodeRow]:
    rows = conn.execute(
        f"SELECT {', '.join(NodeRow._fields)} FROM txndb_internal.nodes ORDER BY 1"
    ).fetchall()
    return [NodeRow(*row) for row in rows]


def _watch(conn: Connection, node: int, what: str, is_over: Callable[[NodeRow], bool]) -> NodeRow:
    """Poll a node's row in `txndb_internal.nodes` until `is_over` accepts it, and return that row.

    Meanwhile a progress bar shows how many "replicas" or "leases" (`what`) the node has left.
    """
    console = Console(stderr=True)
    with Progress(console=console, transient=True, disable=not console.is_terminal) as bar:
        task, most, said, since_s = bar.add_task(""), 1, "", time.monotonic()
        while not is_over(member := next(one for one in _members(conn) if one.node_id == node)):
            if member.membership == "active":
                fail(f"node {node} is active again: it was recommissioned or restarted.", 1)
            left = getattr(member, what)
            most, state = max(most, left), f"node {node} is {member.membership}, {what} left: {left}"
            bar.update(task, description=state, completed=most - left, total=most)
            if state != said:
                said, since_s = state, time.monotonic()
            elif time.monotonic() - since_s > _STALLED_S:
                since_s = time.monotonic()
                console.print(
                    f"{state}. Nothing has changed lately; see `txndb node ls` and txndb_internal.queues."
                )
            time.sleep(_POLL_S)
    return member


@click.group("node", commands=[time_offset, recover])
def command() -> None:
    """List, drain and remove the nodes of a cluster."""


@command.command()
@_url
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def ls(url: str | None, as_json: bool) -> None:
    """Show each node's state, replicas and leases."""
    with _cluster(url) as conn:
        members = _members(conn)
    if as_json:
        click.echo(json.dumps([one._asdict() for one in members]))
        return
    lines = [
        ["-" if cell in (None, "") else str(cell) for cell in row[:-1]] for row in (NodeRow._fields, *members)
    ]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        click.echo("  ".join(map(str.ljust, line, widths)).rstrip())


@command.command()
@_node
@_url
@_no_wait
def drain(node: int, url: str | None, no_wait: bool) -> None:
    """Move a node's leases away, until it is restarted or recommissioned."""
    with _cluster(url) as conn:
        conn.execute(f"ALTER NODE {node} DRAIN")
        if not no_wait:
            _watch(conn, node, "leases", lambda member: not member.leases)
    click.echo(f"node {node} is {'draining' if no_wait else 'drained'}")


@command.command()
@_node
@_url
@_no_wait
def decommission(node: int, url: str | None, no_wait: bool) -> None:
    """Move a node's replicas away and remove it permanently. It may be dead already."""

    def is_over(member: NodeRow) -> bool:
        last = "stopping" if member.is_gateway else "decommissioned"  # A node cannot report its own end.
        return no_wait or member.membership == last

    with _cluster(url) as conn:
        conn.execute(f"ALTER NODE {node} DECOMMISSION")
        click.echo(f"node {node} is {_watch(conn, node, 'replicas', is_over).membership}")


@command.command()
@_node
@_url
def recommission(node: int, url: str | None) -> None:
    """Return a drained or decommissioning node to service."""
    with _cluster(url) as conn:
        conn.execute(f"ALTER NODE {node} RECOMMISSION")
    click.echo(f"node {node} is active")
