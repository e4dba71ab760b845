"""`txndb check`: checks a recorded history from the command line.

The exit status is 0 for a valid history, 1 for an invalid one, and 2 if the verdict is unknown. It is 65 if the
history cannot be read or does not match the model. A usage error exits with 64 instead of Click's usual 2, which a
script would mistake for an unknown verdict.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any, Final, NoReturn

import click
import msgspec

from txndb.checkers.calls import HistoryError
from txndb.checkers.elle import levels, plot
from txndb.checkers.history import Op
from txndb.checkers.linearizability import STEPS_MAX
from txndb.checkers.models import ALIASES, MODELS, Options, judge
from txndb.checkers.reader import read_history
from txndb.checkers.verdict import Verdict

EXIT_USAGE: Final = 64
EXIT_DATA: Final = 65
_EXITS: Final = {True: 0, False: 1, None: 2}
_WORDS: Final = {True: "valid", False: "INVALID", None: "unknown"}
_ANOMALIES_SHOWN: Final = 10
_PLOTS: Final = (".svg", ".dot", ".gv")


class _UsageError(click.UsageError):
    exit_code = EXIT_USAGE


class _Command(click.Command):
    """A command that exits with 64 instead of 2 on a usage error."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        try:
            return super().make_context(info_name, args, parent, **extra)
        except click.UsageError as error:
            raise _UsageError(error.format_message(), error.ctx) from error

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Models"):
            formatter.write_dl([(name, model.summary) for name, model in MODELS.items()])
        with formatter.section("Exit status"):
            formatter.write_text(
                f"0 valid, 1 invalid, 2 unknown, {EXIT_USAGE} wrong usage, {EXIT_DATA} malformed history."
            )


class _DataError(click.ClickException):
    exit_code = EXIT_DATA


def _json(context: click.Context, parameter: click.Parameter, value: str | None) -> Any:
    del context, parameter
    if value is None:
        return msgspec.UNSET
    try:
        return msgspec.json.decode(value)
    except msgspec.DecodeError as error:
        raise click.BadParameter(
            "expected a JSON value, such as null, 0, '\"text\"', '{\"x\": 1}'"
        ) from error


def _names(context: click.Context, parameter: click.Parameter, value: str | None) -> tuple[str, ...] | None:
    """Parse a comma-separated list of account names. A single number N means the accounts 0 to N-1."""
    del context, parameter
    if value is None:
        return None
    if value.isdecimal():
        return tuple(str(number) for number in range(int(value)))
    return tuple(value.split(","))


def _level(context: click.Context, parameter: click.Parameter, value: str) -> str:
    del context, parameter
    try:
        return levels.canonical(value)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def _plot(context: click.Context, parameter: click.Parameter, value: Path | None) -> Path | None:
    del context, parameter
    if value is not None and value.suffix not in _PLOTS:
        raise click.BadParameter(f"the file name must end in one of {', '.join(_PLOTS)}")
    return value


@click.command("check", cls=_Command)
@click.argument("history", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "--model",
    type=click.Choice((*MODELS, *ALIASES)),
    required=True,
    help="The model to check against. They are listed below.",
)
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object: valid, anomalies, weakest_level, …"
)
@click.option(
    "--plot",
    "plot_to",
    type=click.Path(dir_okay=False, path_type=Path),
    callback=_plot,
    help="Plot the anomalies: cycles as SVG or DOT (by the file's suffix), and timelines as SVG.",
)
@click.option(
    "--level", default="serializable", callback=_level, help="append, rw: the isolation level to check."
)
@click.option("--sequential-keys", is_flag=True, help="rw: each process sees each key move forward only.")
@click.option("--linearizable-keys", is_flag=True, help="rw: each key by itself is linearizable.")
@click.option(
    "--initial", callback=_json, metavar="JSON", help="The initial value of registers, counters and strings."
)
@click.option(
    "--total", type=int, help="bank: the sum of all balances. The default is that of the first read."
)
@click.option(
    "--accounts", callback=_names, metavar="N|A,B,…", help="bank: the number of accounts, or their names."
)
@click.option("--negative-balances", is_flag=True, help="bank: balances may be below zero.")
@click.option(
    "--keys",
    type=click.IntRange(1),
    help="cycle: the number of keys in the ring. The default is the number read.",
)
@click.option(
    "--null-reads",
    type=click.Choice(("value", "unknown")),
    help="Registers: whether a read of null saw an empty register, or has an unknown result.",
)
@click.option(
    "--allow-stale", is_flag=True, help="set-full: allow elements to appear late, provided that they appear."
)
@click.option(
    "--bounds-only",
    is_flag=True,
    help="counter: check only the bounds of each read, not the order of all reads.",
)
@click.option("--gapless", is_flag=True, help="monotonic: each number is one more than the one before.")
@click.option(
    "--keyed/--not-keyed",
    "keyed",
    default=None,
    help="Whether values are [key, value] pairs of independent objects. By default this is detected.",
)
@click.option(
    "--steps",
    type=click.IntRange(1),
    default=STEPS_MAX,
    show_default=True,
    help="The most steps that a search may take.",
)
def command(history: str, model: str, as_json: bool, plot_to: Path | None, **options: Any) -> NoReturn:
    """Check a recorded HISTORY (JSON lines; - is standard input) against a consistency model."""
    name = "standard input" if history == "-" else history
    try:
        with click.open_file(history, "rb") as file:
            ops = read_history(file.read())
        verdict = judge(ops, model, _options(options))
    except HistoryError as error:
        raise _DataError(f"{name}: {error}") from error
    except RecursionError as error:
        raise _DataError(f"{name}: values are nested too deeply") from error
    except OSError as error:
        raise _DataError(f"{name}: {error.strerror}") from error
    if plot_to is not None:
        _write_plot(plot_to, verdict, ops)
    if as_json:
        click.echo(msgspec.json.encode({"weakest_level": None, **verdict.as_json()}).decode())
    else:
        click.echo(describe(verdict))
    sys.exit(_EXITS[verdict.valid])


check = command


def _options(given: dict[str, Any]) -> Options:
    null_reads = given["null_reads"]
    return Options(
        initial=given["initial"],
        level=given["level"],
        sequential_keys=given["sequential_keys"],
        linearizable_keys=given["linearizable_keys"],
        total=given["total"],
        accounts=given["accounts"],
        negative_allowed=given["negative_balances"],
        keys=given["keys"],
        null_unknown=None if null_reads is None else null_reads == "unknown",
        allow_stale=given["allow_stale"],
        bounds_only=given["bounds_only"],
        gapless=given["gapless"],
        keyed=given["keyed"],
        steps_max=given["steps"],
    )


def _write_plot(to: Path, verdict: Verdict, ops: list[Op]) -> None:
    drawn = [a for a in verdict.anomalies if a.cycle or (a.ops and to.suffix == ".svg")]
    if not drawn:
        what = "no anomaly to draw was found" if to.suffix == ".svg" else "no cycle was found"
        click.echo(f"{what}: the plot is empty", err=True)
    draw = plot.svg if to.suffix == ".svg" else plot.dot
    try:
        to.write_text(draw(verdict, ops), encoding="utf-8")
    except OSError as error:
        raise _DataError(f"cannot write the plot: {error}") from error


def describe(verdict: Verdict) -> str:
    """Format a verdict as human-readable text."""
    lines = [f"{verdict.model}: {_WORDS[verdict.valid]}"]
    if verdict.weakest_level:
        lines[0] += f", strongest level that still holds: {verdict.weakest_level}"
    if verdict.note:
        lines.append(f"note: {verdict.note}")
    for anomaly in verdict.anomalies[:_ANOMALIES_SHOWN]:
        first, *others = anomaly.text.splitlines() or [""]
        lines.append(f"{anomaly.kind}: {first}")
        lines += [f"    {line}" for line in others]
    if len(verdict.anomalies) > _ANOMALIES_SHOWN:
        lines.append(f"… and {len(verdict.anomalies) - _ANOMALIES_SHOWN} more")
    return "\n".join(lines)
