"""Measures the processor time that the Python driver costs a program.

    python bench/clients/driver.py [--baseline PYTHON]

Each sample is a new process, and the contestants alternate. Fetching is compared with psycopg's binary build on the
same node. `--baseline` names the interpreter of an environment with another release of txndb, which is compared too.
"""

import subprocess
import sys
from pathlib import Path
from statistics import quantiles
from tempfile import TemporaryDirectory

import click

import txndb
from bench.support.clusters import temporary_cluster

TABLE = """
CREATE TABLE fetched AS SELECT n AS id, 'customer ' || n AS name, n / 8::float8 AS score,
  (n / 7.0)::numeric(12, 2) AS balance, timestamp '2020-01-01' + n * interval '1 minute' AS created,
  NULLIF(n % 5, 0) AS rank
FROM generate_series(1, 10000) n"""
COLUMNS = {"integer, text and float": "id, name, score", "also numeric, timestamp and NULLs": "*"}
FETCH = """
import time, {driver}
with {driver}.connect({url!r}, autocommit=True) as conn:
    conn.execute({query!r}).fetchall()
    started_s = time.process_time()
    for _ in range(10):
        conn.execute({query!r}).fetchall()
    print((time.process_time() - started_s) / 10)
"""
OPEN = """
import time
started_s = time.process_time()
import txndb
with txndb.connect({target!r}) as conn:
    for statement in {statements!r}:
        conn.execute(statement)
    print(time.process_time() - started_s)
"""
FIRST_STATEMENTS = ["CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "SELECT * FROM t"]
OPENINGS = {
    "Import and open in memory": OPEN.format(target=":memory:", statements=[]),
    "Import and open a new directory": OPEN.format(target="new.db", statements=[]),
    "Import, open in memory, create, insert and select": OPEN.format(
        target=":memory:", statements=FIRST_STATEMENTS
    ),
}


def sample_ms(python: str, program: str, bytecode: str) -> float:
    command = [python, "-I", "-X", f"pycache_prefix={bytecode}", "-c", program]
    with TemporaryDirectory() as directory:
        return 1000 * float(subprocess.check_output(command, cwd=directory))


def spread(values: list[float], digits: int) -> str:
    low, middle, high = quantiles(values)
    return f"{middle:.{digits}f} ({low:.{digits}f} to {high:.{digits}f})"


def compare(title: str, contestants: dict[str, tuple[str, str]], rounds: int, bytecode: str) -> None:
    """Print one row of the table. A contestant is an interpreter and a program."""
    samples: dict[str, list[float]] = {name: [] for name in contestants}
    for python, program in contestants.values():
        sample_ms(python, program, bytecode)  # This compiles the modules.
    for number in range(rounds):
        for name in sorted(contestants, reverse=number % 2 == 1):
            samples[name].append(sample_ms(*contestants[name], bytecode))
    cells = [title, spread(samples["txndb"], 1)]
    for other in ("psycopg", "baseline"):
        ratios = [
            ours / theirs for ours, theirs in zip(samples["txndb"], samples.get(other, ()), strict=False)
        ]
        cells.append(spread(ratios, 2) if ratios else "–")
    print(f"| {' | '.join(cells)} |", flush=True)


@click.command()
@click.option("--baseline", type=click.Path(exists=True, dir_okay=False), metavar="PYTHON")
@click.option("--rounds", default=11, type=click.IntRange(3))
def main(baseline: str | None, rounds: int) -> None:
    pythons = {"txndb": sys.executable}
    if baseline:
        pythons["baseline"] = str(Path(baseline).absolute())
    print(
        "| Median, with quartiles | Processor time, ms | Ratio to psycopg | Ratio to the baseline |\n|---|---|---|---|"
    )
    with TemporaryDirectory() as bytecode:
        with temporary_cluster(1) as cluster:
            url = cluster.nodes[0].url
            with txndb.connect(url) as conn:
                conn.execute(TABLE)
            for title, columns in COLUMNS.items():
                query = f"SELECT {columns} FROM fetched"
                program = FETCH.format(driver="txndb", url=url, query=query)
                contestants = {name: (python, program) for name, python in pythons.items()}
                contestants["psycopg"] = (
                    sys.executable,
                    FETCH.format(driver="psycopg", url=url, query=query),
                )
                compare(f"Fetch 10,000 rows: {title}", contestants, rounds, bytecode)
        for title, program in OPENINGS.items():
            compare(title, {name: (python, program) for name, python in pythons.items()}, rounds, bytecode)


if __name__ == "__main__":
    main()
