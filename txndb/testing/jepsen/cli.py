"""`txndb jepsen` runs the simulator's workloads and checkers against real nodes under real faults.

The exit status is 0 for success, 1 for a violation, and 3 if the test could not be run.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from pathlib import Path
from typing import Final

import click
import msgspec

from txndb.sim.options import APPLICATION
from txndb.testing.jepsen.nemesis import NEMESES
from txndb.testing.jepsen.plan import plan_rounds, unavailable
from txndb.testing.jepsen.report import RoundReport, RunReport, over_all
from txndb.testing.jepsen.run import Runner, remove_leftovers
from txndb.workloads import MAKERS

EXIT_VIOLATION: Final = 1
EXIT_FAILURE: Final = 3


def _choice(known: tuple[str, ...], value: str) -> tuple[str, ...]:
    if value == "all":
        return known
    if value == "none":
        return ()
    names = tuple(dict.fromkeys(value.split(",")))
    unknown = [name for name in names if name not in known]
    if unknown:
        raise click.BadParameter(
            f"unknown name {', '.join(unknown)}: expected all, or some of {', '.join(known)}"
        )
    return names


def _workloads(context: click.Context, parameter: click.Parameter, value: str) -> tuple[str, ...]:
    del context, parameter
    names = tuple(MAKERS) if value == "all" else _choice((*MAKERS, APPLICATION), value)
    if not names:
        raise click.BadParameter("at least one workload is required")
    return names


def _nemeses(context: click.Context, parameter: click.Parameter, value: str) -> tuple[str, ...]:
    del context, parameter
    return _choice(NEMESES, value)


@click.command("jepsen")
@click.option(
    "--workload",
    "workloads",
    required=True,
    callback=_workloads,
    metavar="W,…|all",
    help="The workloads to run. `application`, which never retries, is not part of all.",
)
@click.option(
    "--nemesis",
    "nemeses",
    default="all",
    callback=_nemeses,
    metavar="N,…|all|none",
    help="The faults to inject.",
)
@click.option(
    "--nodes", default=5, show_default=True, type=click.IntRange(1, 9), help="The number of node processes."
)
@click.option(
    "--seconds",
    default=60.0,
    show_default=True,
    type=click.FloatRange(1.0),
    help="How long faults are injected, summed over all workloads.",
)
@click.option("--clients", default=6, show_default=True, type=click.IntRange(1, 100))
@click.option(
    "--seed", default=0, help="The seed of the random choices. The timing of the processes does not repeat."
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="The directory for histories, logs and data.  [default: jepsen-runs/<date>]",
)
@click.option("--secure", is_flag=True, help="Use TLS and require logins on all connections.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object and nothing else.")
def command(
    workloads: tuple[str, ...],
    nemeses: tuple[str, ...],
    nodes: int,
    seconds: float,
    clients: int,
    seed: int,
    directory: Path | None,
    as_json: bool,
    secure: bool,
) -> None:
    """Run node processes under real faults, and check the history with the simulator's checkers."""
    say = (lambda text: None) if as_json else click.echo
    where = directory or Path("jepsen-runs") / time.strftime("%Y%m%dT%H%M%S")
    seed = seed or time.time_ns() % 1_000_000
    for name in remove_leftovers():
        say(f"removed a leftover of an earlier run: {name}")
    missing = unavailable(nemeses)
    if APPLICATION in workloads and "clock-beyond" in nemeses:
        missing["clock-beyond"] = "the workload application needs clocks within their bound"
    for kind, why in sorted(missing.items()):
        say(f"skipped: {kind}: {why}")
    rounds = plan_rounds(
        workloads, nemeses, missing, nodes=nodes, seconds=seconds, clients=clients, seed=seed
    )
    rounds = [msgspec.structs.replace(one, secure=secure) for one in rounds]
    say(f"seed {seed}, {len(rounds)} rounds, kept in {where}")
    reports: list[RoundReport] = []
    try:
        for number, plan in enumerate(rounds, 1):
            name = f"{number:02}-{plan.workload}"
            say(f"[{number}/{len(rounds)}] {plan.workload}")
            reports.append(
                asyncio.run(_interruptible(Runner(plan, where / name, lambda text: say(f"  {text}"))))
            )
            say(f"  {summary(reports[-1])}")
    except (KeyboardInterrupt, asyncio.CancelledError):
        click.echo("txndb: interrupted; everything that was started is stopped", err=True)
        sys.exit(EXIT_FAILURE)
    finally:
        report = over_all(reports, str(where), seed)
        if reports:
            (where / "report.json").write_bytes(msgspec.json.format(msgspec.json.encode(report), indent=2))
    click.echo(msgspec.json.encode(report).decode() if as_json else story(report))
    if any(one.violations for one in reports):
        sys.exit(EXIT_VIOLATION)
    sys.exit(EXIT_FAILURE if any(one.failure for one in reports) else 0)


async def _interruptible(runner: Runner) -> RoundReport:
    """Run a round so that SIGTERM, like Ctrl-C, stops everything that it started."""
    task = asyncio.create_task(runner.run())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await task


def summary(report: RoundReport) -> str:
    """Summarize a round in one line."""
    if report.failure:
        return f"could not run: {report.failure}"
    done = {kind: sum(row[kind] for row in report.operations.values()) for kind in ("ok", "fail", "info")}
    faults = sum(report.faults.values())
    text = f"{done['ok']} ok, {done['fail']} failed, {done['info']} unknown; {faults} faults; "
    text += f"longest gap {report.longest_gap_ms} ms; "
    return text + ("valid" if report.ok else f"VIOLATION: {report.violations[0]}")


def story(report: RunReport) -> str:
    """Format the final summary of a run."""
    lines = [
        f"operations {report.operations}",
        f"faults {report.faults}",
        f"lost writes {report.lost_writes}, ambiguous outcomes {report.ambiguous}, "
        f"longest gap {report.longest_gap_ms} ms",
    ]
    for one in report.rounds:
        lines += [f"{one.workload}: {text}" for text in one.violations[:5]]
    lines.append("ok" if report.ok else "NOT ok")
    return "\n".join(lines)
