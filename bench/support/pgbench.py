"""Runs pgbench, and other programs that generate load, in the background."""

from __future__ import annotations

import os
import subprocess
import tempfile
from typing import NamedTuple

from bench.support.postgres import program


class Workload(NamedTuple):
    """A pgbench script, one of pgbench's built-in scripts, a sysbench test, or TPC-C."""

    title: str
    script: str = ""
    builtin: str = ""
    sysbench: str = ""
    split: bool = False
    """Whether the accounts table must be split into two ranges (with `transactions.SPLIT`) before the
    workload runs.
    """
    isolation: str = ""
    """The isolation level for both systems. If empty, each system uses its default."""
    is_tpcc: bool = False
    is_simple: bool = False
    """Whether TPC-C sends simple queries with literal values, instead of prepared statements."""


class ProgramFailed(SystemExit):
    """A program has failed. Unless this is caught, the benchmark exits with the program's output as its message."""


def load_pgbench_tables(url: str, scale: int) -> None:
    finish(start([str(program("pgbench")), "-i", "-q", "-s", str(scale), url]))


def start_pgbench(workload: Workload, url: str, *, seconds: int, clients: int) -> subprocess.Popen[str]:
    """Start a workload, with prepared statements and unlimited retries. `finish` must follow."""
    command = [str(program("pgbench")), "-n", "-M", "prepared", "--max-tries=0", "--random-seed=rand"]
    command += ["-b", workload.builtin] if workload.builtin else ["-f", "-"]
    command += ["-T", str(seconds), "-c", str(clients), url]
    return start(command, workload.isolation, workload.script)


def start(command: list[str], isolation: str = "", standard_input: str = "") -> subprocess.Popen[str]:
    """Start a program. If `isolation` is given, its libpq sessions use that level."""
    env = dict(os.environ)
    if isolation:
        env["PGOPTIONS"] = "-c default_transaction_isolation=" + isolation.replace(" ", "\\ ")
    with tempfile.TemporaryFile("w+") as stdin:
        stdin.write(standard_input)
        stdin.seek(0)
        return subprocess.Popen(
            command, env=env, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )


def finish(process: subprocess.Popen[str]) -> str:
    """Wait for a program and return its output, or raise `ProgramFailed`."""
    output = process.communicate()[0]
    if process.returncode:
        raise ProgramFailed(f"{process.args} failed:\n{output}")
    return output
