"""Runs the test suites of drivers and ORMs: `python bench/client_suites.py --work DIR [SUITE]...`.

Each suite is downloaded from PyPI, and runs against a new PostgreSQL server and then against a new txndb node. Only the
tests that pass on PostgreSQL are counted. Such a test counts as failed if it is skipped or never runs on txndb.

The output is a Markdown table. DIR/results/SUITE holds the logs, and the failures in `failures.txt`. Downloading
psycopg2's source package needs `pg_config`.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit
from xml.etree import ElementTree

import click
import psycopg

from bench.client_suite_list import DATABASE, REPORT, REQUIREMENTS, ROOT, SUITES, VERSIONS, Suite
from bench.support.clusters import temporary_cluster
from bench.support.postgres import POSTGRES_ISOLATION, find_postgres, not_installed, temporary_postgres

SUITE_TIMEOUT_S = 3600
# SQLAlchemy appends the driver and the server's version to the name of each test class.
BACKEND_SUFFIX = re.compile(r"_postgresql\+\w+")


@dataclass(frozen=True)
class Results:
    """The names of the tests that passed, and a message for each test that failed or was skipped."""

    passed: set[str]
    messages: dict[str, str]


class Workspace:
    """The directory with the virtual environment, the source packages and the results."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._python = directory / "venv" / "bin" / "python"

    def install(self) -> None:
        """Create the virtual environment, with the tested packages and the dependencies of txndb's own driver."""
        if not self._python.exists():
            subprocess.run([sys.executable, "-m", "venv", self._directory / "venv"], check=True)
        dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
        self._run_pip("install", f"--constraint={ROOT / 'constraints.txt'}", *dependencies)
        self._run_pip("install", *REQUIREMENTS)

    def result_path(self, suite: Suite, name: str) -> Path:
        directory = self._directory / "results" / suite.name
        directory.mkdir(parents=True, exist_ok=True)
        return directory / name

    def run(self, suite: Suite, url: str, report: Path) -> None:
        """Run the suite against the server at `url`. Save its results in `report`, and its output beside that."""
        source = self._download(suite.package)
        for name, text in suite.files.items():
            (source / name).write_text(text)
        prepare_database(url, suite)
        address = f"{urlsplit(url).netloc}/{DATABASE}"
        log_path = report.with_suffix(".log")
        started_s = time.monotonic()
        with log_path.open("w") as log:
            subprocess.run(
                [self._python, *(argument.format(address=address) for argument in suite.arguments)],
                cwd=source,
                env={**environment_for(url), **suite.environment},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                timeout=SUITE_TIMEOUT_S,
            )
        if not (source / REPORT).exists():
            raise click.ClickException(f"{suite.name} ended without a report; see {log_path}")
        (source / REPORT).replace(report)
        click.echo(f"{suite.name} took {time.monotonic() - started_s:.0f} s on {report.stem}", err=True)

    def _download(self, package: str) -> Path:
        """Download a source package unless it is already there, unpack it afresh, and return its directory.

        Django's suite leaves a directory `cache` behind, which would hide the tests of that name from the next run.
        """
        sources = self._directory / "sources"
        source = sources / f"{package}-{VERSIONS[package]}"
        archive = Path(f"{source}.tar.gz")
        if not archive.exists():
            requirement = f"{package}=={VERSIONS[package]}"
            self._run_pip("download", "--no-deps", f"--no-binary={package}", f"--dest={sources}", requirement)
        if source.exists():
            shutil.rmtree(source)
        subprocess.run(["tar", "xf", archive], cwd=sources, check=True)
        return source

    def _run_pip(self, *arguments: str) -> None:
        subprocess.run([self._python, "-m", "pip", "--quiet", *arguments], stdout=sys.stderr, check=True)


def prepare_database(url: str, suite: Suite) -> None:
    with psycopg.connect(url, dbname=DATABASE, autocommit=True) as connection:
        for statement in suite.setup:
            connection.execute(statement)


def environment_for(url: str) -> dict[str, str]:
    """Return environment variables that make the server at `url` the default. The caller's own are left out, because
    they could direct a test to another server."""
    server = urlsplit(url)
    return {
        "PATH": os.environ["PATH"],
        "LANG": "C.UTF-8",
        "PGHOST": str(server.hostname),
        "PGPORT": str(server.port),
        "PGUSER": str(server.username),
        "PGDATABASE": DATABASE,
    }


@contextmanager
def txndb_node(log_path: Path, nodes: int = 1) -> Iterator[str]:
    """Run a cluster with PostgreSQL's isolation levels, and yield a node's URL. Then copy that node's log."""
    with temporary_cluster(nodes, POSTGRES_ISOLATION) as cluster:
        try:
            yield cluster.nodes[0].url
        finally:
            shutil.copy(cluster.nodes[0].log_path, log_path)


def read_report(report: Path) -> Results:
    """Read a JUnit report. A test has passed only if its setup, its teardown and all its subtests have."""
    names = set()
    messages: dict[str, str] = {}
    for case in ElementTree.parse(report).iter("testcase"):
        # Django's report lists a failed subtest under the test's name, followed by a space and the parameters.
        test = re.sub(r"^(test\w*) .*", r"\1", case.attrib["name"], flags=re.DOTALL)
        name = f"{BACKEND_SUFFIX.sub('', case.attrib['classname'])}.{test}"
        names.add(name)
        for outcome in case:
            if outcome.tag in ("failure", "error", "skipped"):
                messages.setdefault(name, f"{outcome.tag}: {outcome.get('message')}")
    return Results(passed=names - messages.keys(), messages=messages)


def passed_on_postgresql(workspace: Workspace, suite: Suite, version: int, *, reuse: bool) -> set[str]:
    report = workspace.result_path(suite, f"postgresql-{version}.xml")
    if not (reuse and report.exists()):
        if find_postgres(version) is None:
            raise click.ClickException(not_installed(version))
        with temporary_postgres(version) as url:
            workspace.run(suite, url, report)
    passed = read_report(report).passed
    if not passed:
        raise click.ClickException(
            f"no test of {suite.name} passed on PostgreSQL; see {report.with_suffix('.log')}"
        )
    return passed


def measure(workspace: Workspace, suite: Suite, counted: set[str], nodes: int = 1) -> str:
    """Run the suite on txndb, save its failures among the `counted` tests, and return its row of the table."""
    report = workspace.result_path(suite, "txndb.xml")
    with txndb_node(workspace.result_path(suite, "node.log"), nodes) as url:
        workspace.run(suite, url, report)
    results = read_report(report)
    with workspace.result_path(suite, "failures.txt").open("w") as failures:
        for name in sorted(counted - results.passed):
            message = results.messages.get(name, "did not run")
            print(name, *message.splitlines(), sep="\n    ", file=failures)
    return f"| {suite.title} | {len(counted & results.passed):,} of {len(counted):,} |"


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice([suite.name for suite in SUITES]))
@click.option(
    "--work",
    required=True,
    type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    help="A directory outside the repository, for the downloads and results.",
)
@click.option(
    "--reuse-baseline", is_flag=True, help="Use PostgreSQL's results from an earlier run in that directory."
)
@click.option(
    "--postgres",
    "version",
    type=click.Choice([15, 18]),
    default=18,
    help="The version of PostgreSQL to compare with.",
)
@click.option("--nodes", type=click.IntRange(1), default=1, help="The size of txndb's cluster.")
def main(names: tuple[str, ...], work: Path, reuse_baseline: bool, version: int, nodes: int) -> None:
    if work.is_relative_to(ROOT):
        raise click.BadParameter(f"{work} is inside the repository", param_hint="--work")
    workspace = Workspace(work)
    workspace.install()
    counted: dict[str, set[str]] = {}
    rows = []
    for suite in SUITES:
        if not (suite.name in names if names else suite.is_default):
            continue
        baseline = suite.baseline or suite
        if baseline.name not in counted:
            counted[baseline.name] = passed_on_postgresql(workspace, baseline, version, reuse=reuse_baseline)
        rows.append(measure(workspace, suite, counted[baseline.name], nodes))
    print("| Suite | Passed |", "|---|---|", *rows, sep="\n")


if __name__ == "__main__":
    main()
