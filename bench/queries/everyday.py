"""Compares the cost of everyday operations with PostgreSQL's: `make bench`, or `python bench/queries/everyday.py`.

One node and one PostgreSQL server hold the same help desk. The client does not prepare its statements, and its values,
comments and list lengths differ in each call, as those of an ORM do. The figure is the server's mean processor time for
an operation, so it includes the calls that miss a cache. The benchmark needs Linux, and fails if the answers differ.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from random import Random
from statistics import geometric_mean

import psycopg
from psycopg.rows import TupleRow

from bench.size.aged import Connection, format_ratio
from bench.support.clusters import temporary_cluster
from bench.support.postgres import find_postgres, temporary_postgres
from bench.support.processor import processor_ms, settle
from bench.support.rounds import alternate, mean_ratio_of, ratio_of

CUSTOMERS = 2000
WORDS = 300
ROUNDS = 5
CALLS = 20
MEAN_RATIO_MAX = 5.0
RATIO_MAX = 30.0

TABLES = f"""
    CREATE TABLE customers (id bigint PRIMARY KEY, login varchar(40) UNIQUE, credit numeric(10, 2), profile jsonb);
    CREATE TABLE tickets (id bigint PRIMARY KEY, customer bigint REFERENCES customers, state text, subject text,
        opened timestamptz);
    CREATE INDEX ON tickets (customer);
    CREATE INDEX ON tickets (opened);
    CREATE INDEX ON tickets (id) WHERE state = 'open';
    CREATE TABLE visits (id bigserial PRIMARY KEY, customer bigint, page varchar(40), at timestamptz);
    CREATE TABLE answers (id int PRIMARY KEY, words tsvector);
    CREATE INDEX ON answers USING gin (words);
    INSERT INTO customers SELECT g, 'c' || g::text, g / 4.0, jsonb_build_object('plan', g % 7, 'region', g % 100)
        FROM generate_series(1, {CUSTOMERS}) g;
    INSERT INTO tickets SELECT g, 1 + g % {CUSTOMERS}, CASE WHEN g % 10 = 0 THEN 'open' ELSE 'closed' END,
        repeat(md5(g::text), 4), timestamptz '2025-01-01 00:00Z' + g * interval '61.5 s'
        FROM generate_series(1, {3 * CUSTOMERS}) g;
    INSERT INTO answers SELECT a, to_tsvector('simple', string_agg('w' || (a * w + w * w) % {WORDS}, ' ' ORDER BY w))
        FROM generate_series(1, 200) a, generate_series(1, 150) w GROUP BY a;
"""

Statement = tuple[str, list[int] | None]
Operation = Callable[[Random], list[Statement]]


def statements(*texts: str) -> Operation:
    """Return an operation in whose texts `{id}` and `%s` are a customer's id, and `{unique}` never repeats."""

    def make(rng: Random) -> list[Statement]:
        customer = rng.randint(1, CUSTOMERS)
        unique = rng.getrandbits(48)
        return [
            (text.format(id=customer, unique=unique), [customer] if "%s" in text else None) for text in texts
        ]

    return make


def with_list(text: str, item: str, length_max: int) -> Operation:
    """Return an operation with a list of random length. In `item`, `{id}` or `%s` is a customer's id."""

    def make(rng: Random) -> list[Statement]:
        customers = rng.sample(range(1, CUSTOMERS), rng.randint(1, length_max))
        items = ", ".join(item.format(id=customer) for customer in customers)
        return [(text.format(items), customers if "%s" in item else None)]

    return make


BY_KEY = "SELECT * FROM customers WHERE id = {id}"
NEW_VISITS = "INSERT INTO visits (customer, page, at) VALUES {}"
OPERATIONS = {
    "first execution of a query by key": statements(
        "SELECT login AS c{unique} FROM customers WHERE id = {id}"
    ),
    "first execution of a join": statements(
        "SELECT t.id AS c{unique}, subject, login FROM tickets t JOIN customers c ON c.id = customer"
        " WHERE customer = {id} ORDER BY opened DESC LIMIT 10"
    ),
    "query with a new comment": statements("SELECT * FROM tickets WHERE customer = %s /* trace={unique} */"),
    "query with WITH": statements(
        "WITH own AS (SELECT * FROM tickets WHERE customer = {id}) SELECT max(opened) FROM own"
    ),
    "query by a partial index": statements(
        "SELECT id FROM tickets WHERE state = 'open' AND id > {id} ORDER BY id LIMIT 5"
    ),
    "block with a new savepoint": statements(
        "BEGIN", "SAVEPOINT s{unique}", BY_KEY, "RELEASE s{unique}", "COMMIT"
    ),
    "block with SET LOCAL": statements("BEGIN", "SET LOCAL app.customer = '{id}'", BY_KEY, "COMMIT"),
    "block in one query string": statements(
        "BEGIN; UPDATE customers SET credit = credit + 1 WHERE id = {id}; COMMIT"
    ),
    "IN with up to 200 strings": with_list("SELECT * FROM customers WHERE login IN ({})", "'c{id}'", 200),
    "IN with up to 200 parameters": with_list("SELECT * FROM customers WHERE id IN ({})", "%s", 200),
    "INSERT of up to 100 rows of constants": with_list(NEW_VISITS, "({id}, '/help', now())", 100),
    "INSERT of up to 100 rows of parameters": with_list(NEW_VISITS, "(%s, '/help', now())", 100),
    "500 rows forward": statements("SELECT * FROM tickets WHERE id > %s ORDER BY id LIMIT 500"),
    "500 rows backward": statements("SELECT * FROM tickets WHERE id < %s + 500 ORDER BY id DESC LIMIT 500"),
    "page at an OFFSET of up to 2,000": statements(
        "SELECT * FROM tickets ORDER BY opened DESC LIMIT 20 OFFSET %s"
    ),
    "search in 2,000 jsonb values": statements(
        "SELECT count(*) FROM customers WHERE profile @> jsonb_build_object('region', mod(%s, 100))"
    ),
    "ranked text search": statements(
        f"SELECT id, ts_rank(words, q) FROM answers, to_tsquery('simple', 'w' || mod(%s, {WORDS})) q"
        " WHERE words @@ q ORDER BY 2 DESC, id LIMIT 10"
    ),
}


def run_round(connection: Connection, pid: int, calls: list[Statement]) -> tuple[float, list[list[TupleRow]]]:
    """Return the server's processor time for the statements in milliseconds, and their answers."""
    before_ms = processor_ms([pid])
    cursors = [connection.execute(text, parameters, prepare=False) for text, parameters in calls]
    time.sleep(0.002)  # The kernel updates the clock when the process goes to sleep.
    spent_ms = processor_ms([pid]) - before_ms
    return spent_ms, [sorted(cursor) for cursor in cursors if cursor.description]


def measure(servers: list[tuple[Connection, int]], name: str) -> list[list[float]]:
    """Return an operation's mean cost on each server in each round, except for a first round that is not timed."""
    rng = Random(name)
    calls = [
        [statement for _ in range(CALLS) for statement in OPERATIONS[name](rng)] for _ in range(1 + ROUNDS)
    ]
    ours, theirs = alternate(servers, len(calls), lambda server, turn: run_round(*server, calls[turn]))
    if [answers for _, answers in ours] != [answers for _, answers in theirs]:
        raise SystemExit(f"txndb and PostgreSQL give different answers for the operation: {name}")
    return [[spent_ms / CALLS for spent_ms, _ in rounds[1:]] for rounds in (ours, theirs)]


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    if find_postgres() is None:
        print("PostgreSQL's server is not installed, so nothing is measured.", file=sys.stderr)
        return
    with (
        temporary_cluster(1) as cluster,
        temporary_postgres() as postgres_url,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as ours,
        psycopg.connect(postgres_url, autocommit=True) as theirs,
    ):
        for connection in (ours, theirs):
            connection.execute(TABLES)
            connection.execute("ANALYZE")
        pid = cluster.nodes[0].info.pid
        settle([pid], quiet_s=1)
        costs = {name: measure([(ours, pid), (theirs, theirs.info.backend_pid)], name) for name in OPERATIONS}
    lines = ["| Operation | txndb, ms | PostgreSQL, ms | Ratio |", "|---" * 4 + "|"]
    for name, (ours_ms, theirs_ms) in costs.items():
        ratio = ratio_of(ours_ms, theirs_ms)
        missed = " **missed**" if geometric_mean(ours_ms) > RATIO_MAX * geometric_mean(theirs_ms) else ""
        lines.append(
            f"| {name} | {geometric_mean(ours_ms):.2f} | {geometric_mean(theirs_ms):.2f} | {ratio:.2f}{missed} |"
        )
    mean = mean_ratio_of(costs.values())
    text = "\n".join([*lines, f"| geometric mean | | | {format_ratio(mean, MEAN_RATIO_MAX)} |"]) + "\n"
    print(text)


if __name__ == "__main__":
    main()
