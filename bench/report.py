"""Runs the benchmarks one after another, and replaces all tables of `docs/performance.md`. `make bench` runs it.

The full output of each benchmark, with its goals, is kept in `build/bench`. The page is changed only when all have
finished, so it never mixes the figures of different machines or releases.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from support import ROOT
from support.postgres import program
from support.publish import replace_between, text_around

from txndb.releases.versions import RELEASE

PAGE = ROOT / "docs" / "performance.md"
OUTPUTS = ROOT / "build" / "bench"
BENCHMARKS = {
    "hosts": "hosts.py",
    "aged": "aged.py",
    "everyday": "everyday.py",
    "ratios": "ratios.py --seconds 3",
    "figures": "run.py",
    "large": "large.py --rows 1000000",
    "real sizes": "realsizes.py",
    "shop": "queries.py shop --nodes 1 3",
    "tpch on rows": "queries.py tpch --columnar off",
    "tpch": "queries.py tpch --nodes 1 3 --change 1",
    "spread": "spread.py tpch",
    "analytics": "analytics.py",
    "passes": "duckdb_passes.py",
    "sentences": "vectors.py --data sentences",
    "clustered": "vectors.py --data clustered",
    "unclustered": "vectors.py --data unclustered",
    "replication": "replication.py",
    "subscriptions": "subscriptions.py",
    "placement": "placement.py",
    "overload": "overload.py --nodes 3 --workloads select update tpcb --pairs select:select select:scan update:update",
    "processes": "processes.py",
    "scaleout": "scaleout.py",
    "scale": "scale.py",
    "scale of tpcc": "scale_tpcc.py",
    "sharding": "sharding.py",
    "catalog": "catalog.py",
    "tls": "tls.py 5",
    "costs": "costs.py",
}
"""The command for each marker of the page."""


def describe_setup() -> str:
    """Return a sentence about the machine and the programs, or exit if a program is missing."""
    server = program("postgres")
    if server is None or program("pgbench") is None or shutil.which("sysbench") is None:
        raise SystemExit("The benchmarks need PostgreSQL 15's server, pgbench and sysbench.")
    postgres_version = subprocess.check_output([server, "--version"], text=True).split()[2]
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text("utf-8"))
    processor = model[1] if model else platform.machine()
    return (
        f"The machine has {os.cpu_count()} cores ({processor}), and runs txndb {RELEASE}, "
        f"Python {platform.python_version()} and PostgreSQL {postgres_version}.\n"
    )


def run_benchmark(command: str) -> str | None:
    """Return a benchmark's output, or None if it failed. A missed goal is a result and not a failure."""
    started_s = time.monotonic()
    arguments = [sys.executable, *f"bench/{command}".split()]
    process = subprocess.run(arguments, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    print(f"{process.stdout}\nbench/{command} took {time.monotonic() - started_s:.0f} s.\n", flush=True)
    return process.stdout if process.returncode == 0 or "\nMISSED " in process.stdout else None


def extract_results(output: str) -> str:
    """Return the Markdown tables in a benchmark's output, or all of it if it has none."""
    return "\n".join(re.findall(r"(?:^\|.*\n)+", output, re.MULTILINE)) or output


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--resume", action="store_true", help="run only the benchmarks that have not finished"
    )
    options = parser.parse_args()
    for name in ("setup", *BENCHMARKS):
        text_around(PAGE, name)  # A missing marker is reported before the long run.
    setup = describe_setup()
    setup_path = OUTPUTS / "setup.txt"
    if not options.resume:
        shutil.rmtree(OUTPUTS, ignore_errors=True)
        OUTPUTS.mkdir(parents=True)
        setup_path.write_text(setup, "utf-8")
    elif not setup_path.exists() or setup_path.read_text("utf-8") != setup:
        parser.error("there is no run with this machine and these versions to resume")
    paths = {name: OUTPUTS / f"{name}.txt" for name in BENCHMARKS}
    for name, path in paths.items():
        if not path.exists() and (output := run_benchmark(BENCHMARKS[name])):
            path.write_text(output, "utf-8")
    if failed := [name for name, path in paths.items() if not path.exists()]:
        raise SystemExit(f"These benchmarks failed, and --resume repeats them: {', '.join(failed)}.")
    replace_between(PAGE, "setup", setup)
    for name, path in paths.items():
        results = extract_results(path.read_text("utf-8"))
        replace_between(PAGE, name, f"```sh\npython bench/{BENCHMARKS[name]}\n```\n\n{results}")


if __name__ == "__main__":
    main()
