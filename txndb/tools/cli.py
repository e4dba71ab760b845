"""The commands `txndb demo` and `txndb bench`.

Heavy modules are imported inside the commands, so that `txndb --help` starts quickly.
"""

from __future__ import annotations

import sys

import click

from txndb.host import platform
from txndb.server.cli import fail, require_node_platform


@click.command()
@click.option(
    "--nodes", default=3, show_default=True, type=click.IntRange(1, 9), help="The number of node processes."
)
@click.option(
    "--seconds",
    default=15.0,
    show_default=True,
    type=click.FloatRange(1.0),
    help="How long the transfers run.",
)
@click.option("--no-kill", is_flag=True, help="Do not kill the leader.")
@click.option(
    "--grow",
    is_flag=True,
    help="Instead, grow to five nodes, lose one permanently, and replace its replicas.",
)
@click.option("--analytics", is_flag=True, help="Instead, show a live report from columnar copies.")
@click.option("--regions", is_flag=True, help="Instead, run three distant regions and lose one of them.")
@click.option("--standby", is_flag=True, help="Instead, lose the whole cluster, and promote a standby.")
@click.option("--secure", is_flag=True, help="Use TLS and require logins on all connections.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object and nothing else.")
@click.option("-e", "execute", metavar="SQL", help="Run SQL on the cluster afterwards, instead of the shell.")
@click.pass_context
def demo(
    ctx: click.Context,
    nodes: int,
    seconds: float,
    no_kill: bool,
    as_json: bool,
    execute: str | None,
    secure: bool,
    grow: bool,
    analytics: bool,
    regions: bool,
    standby: bool,
) -> None:
    """Run bank transfers on a local cluster, kill its leader, and check that no money is lost."""
    require_node_platform()
    from txndb.client import Error
    from txndb.cluster.columnar.dispatch import is_installed
    from txndb.exceptions import TxndbError
    from txndb.server.main import explain
    from txndb.tools.demo_cli import run_demo

    scenarios = {"analytics": analytics, "grow": grow, "regions": regions, "standby": standby}
    stories = [f"--{name}" for name, is_chosen in scenarios.items() if is_chosen]
    if len(stories) > 1:
        raise click.UsageError(f"{' and '.join(stories)} are different scenarios: choose one.")
    if (grow or regions) and (nodes != 3 or no_kill):
        raise click.UsageError(
            f"the {stories[0]} demo always starts three nodes and kills one: omit --nodes and --no-kill."
        )
    if standby and no_kill:
        raise click.UsageError("the --standby demo always kills the first cluster: omit --no-kill.")
    if regions and not platform.LINUX:
        fail("--regions needs Linux, where its proxy can tell which node has opened a connection", 1)
    if analytics and not is_installed():
        fail("--analytics needs columnar copies: pip install 'txndb[columns]'", 1)
    try:
        ok = run_demo(ctx, nodes, seconds, not no_kill, as_json, execute, secure, **scenarios)
    except TxndbError as e:
        fail(explain(e), 1)
    except Error as e:
        fail(f"the demo failed: {str(e).strip()}", 1)
    if not ok:
        sys.exit(1)


@click.command()
@click.argument("workload", type=click.Choice(["insert", "update", "select", "bank", "tpcb", "tpcc"]))
@click.option(
    "--url",
    "urls",
    multiple=True,
    required=True,
    help="A postgresql:// URL. Repeat the option to spread the clients over several. "
    "On txndb, the clients of tpcc then move to the nodes that lead their warehouses.",
)
@click.option("--clients", default=16, show_default=True, type=click.IntRange(1, 1000))
@click.option("--seconds", default=10.0, show_default=True, type=click.FloatRange(0.1))
@click.option(
    "--rows",
    type=click.IntRange(2),
    help="The number of rows to load first, by default 10000. For tpcc it is the number of items, by default 100000.",
)
@click.option("--warehouses", type=click.IntRange(1), help="The number of warehouses for tpcc, by default 1.")
@click.option(
    "--isolation",
    type=click.Choice(["read-committed", "repeatable-read", "serializable"]),
    help="The isolation level, by default the server's.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def bench(
    workload: str,
    urls: tuple[str, ...],
    clients: int,
    seconds: float,
    rows: int | None,
    as_json: bool,
    warehouses: int | None = None,
    isolation: str | None = None,
) -> None:
    """Measure a workload on txndb or PostgreSQL. Creates and replaces objects named bench_…"""
    import msgspec

    from txndb.exceptions import TxndbError
    from txndb.server.main import explain
    from txndb.tools.bench import run_bench
    from txndb.tools.tpcc.inputs import ITEMS

    if warehouses is not None and workload != "tpcc":
        raise click.UsageError("--warehouses applies only to the workload tpcc")
    rows = rows or (ITEMS if workload == "tpcc" else 10_000)
    level = (isolation or "").replace("-", " ")
    try:
        result = run_bench(
            workload, urls, clients, seconds, rows, warehouses=warehouses or 1, isolation=level
        )
    except TxndbError as e:
        fail(explain(e), 1)
    if as_json:
        click.echo(msgspec.json.encode(result).decode())
        return
    click.echo(f"{workload}, {clients} clients, {seconds:g} s: {result.tps:,.1f} transactions/s")
    click.echo(f"  latency p50 {result.p50_ms:.2f} ms, p99 {result.p99_ms:.2f} ms")
    first = f" (first: {result.first_error})" if result.first_error else ""
    click.echo(f"  {result.retries} retries, {result.errors} errors{first}")
    if workload == "tpcc":
        click.echo("  all consistency conditions hold")
