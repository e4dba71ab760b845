"""Changes the first site in all the ways that a standby must copy, beside those of the workload."""

from __future__ import annotations

from random import Random
from typing import Final

DATABASE: Final = "site"
TABLE_COUNT: Final = 3
ACCOUNTS: Final = 6
SET_UP: Final = (
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL) WITH (columnar = on)",
    f"INSERT INTO accounts SELECT id, 0 FROM generate_series(1, {ACCOUNTS}) id",
    "CREATE TABLE ledger (number serial, amount int, target regclass)",
    "CREATE TABLE rates (id int PRIMARY KEY, rate int) TABLESPACE txndb_reference",
    "INSERT INTO rates VALUES (1, 0), (2, 0)",
    "CREATE TABLESPACE site_group WITH (bucket_count = 2)",
    "CREATE SEQUENCE tickets",
    "CREATE TABLE t0 AS SELECT id, 0 AS v, 'first' AS note FROM accounts",
)
_CHANGES: Final = (
    "CREATE TABLE {table} (id serial PRIMARY KEY, v int, note text DEFAULT 'new')",
    "CREATE TABLE {table} (id int PRIMARY KEY, v int, note text) TABLESPACE site_group",
    "CREATE TABLE {table} AS SELECT id, id % 7 AS v, repeat('x', 40) AS note FROM generate_series(1, 60) id",
    "CREATE TABLE {table} AS SELECT id, {number} AS v, 'copied' AS note FROM accounts",
    "INSERT INTO {table} (id, v) SELECT id, {number} FROM generate_series({number}, {number} + 20) id",
    "INSERT INTO {table} (id, v) SELECT id, {number} FROM generate_series({number}, {number} + 20) id",
    "UPDATE {table} SET v = v + 1 WHERE id % 3 = {number} % 3",
    "DELETE FROM {table} WHERE id % 4 = {number} % 4",
    "CREATE INDEX ON {table} (v)",
    "CREATE INDEX CONCURRENTLY ON {table} ((v + 1))",
    "DROP INDEX {table}_v_idx",
    "ALTER TABLE {table} ALTER v TYPE bigint USING v + 1",
    "BEGIN; ALTER TABLE {table} ALTER v TYPE int USING v + 1; SELECT pg_sleep(0.7); COMMIT",
    "BEGIN; ALTER TABLE ledger ALTER amount TYPE int USING amount + 1; SELECT pg_sleep(0.7); COMMIT",
    "ALTER TABLE {table} ADD extra{number} int DEFAULT {number}",
    "ALTER TABLE {table} SET TABLESPACE pg_default",
    "ALTER TABLE {table} RENAME TO {other}",
    "TRUNCATE {table}",
    "DROP TABLE {table} CASCADE",
    "CREATE OR REPLACE VIEW recent AS SELECT id, {number} AS number FROM {table}",
    "INSERT INTO ledger (amount, target) VALUES (0, '{table}')",
    "UPDATE rates SET rate = {number} * (2 * id - 3)",
    "UPDATE rates SET rate = {number} * (2 * id - 3)",
    "SELECT nextval('tickets')",
    "SELECT setval('tickets', {number})",
    "ALTER SEQUENCE tickets RESTART",
    "SELECT lo_from_bytea(0, '{number}')",
    "SELECT lo_unlink(oid) FROM pg_largeobject_metadata WHERE oid::bigint % 2 = {number} % 2",
    "CREATE TEMP TABLE scratch (id serial, v int); INSERT INTO scratch (v) VALUES ({number})",
    "CREATE ROLE site_{table} LOGIN",
    "ALTER ROLE site_{table} CONNECTION LIMIT {number}",
    "GRANT SELECT ON accounts TO site_{table}",
    "DROP OWNED BY site_{table}; DROP ROLE site_{table}",
    "COMMENT ON ROLE postgres IS '{number}'",
    "CREATE DATABASE site_extra",
    "DROP DATABASE site_extra",
)


def draw_change(rng: Random) -> list[str]:
    """Return statements for one session. Many fail, because they do not suit the objects that exist."""
    table, other = (f"t{number}" for number in rng.sample(range(TABLE_COUNT), 2))
    return rng.choice(_CHANGES).format(table=table, other=other, number=rng.randrange(1, 200)).split("; ")


def draw_transfer(rng: Random) -> list[str]:
    """Return a transaction that keeps the sum of the balances at 0."""
    source, target = rng.sample(range(1, ACCOUNTS + 1), 2)
    amount = rng.randrange(1, 100)
    return [
        f"BEGIN ISOLATION LEVEL {rng.choice(('READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'))}",
        f"UPDATE accounts SET balance = balance - {amount} WHERE id = {source}",
        f"UPDATE accounts SET balance = balance + {amount} WHERE id = {target}",
        f"INSERT INTO ledger (amount) VALUES ({amount})",
        "COMMIT",
    ]


def draw_last_write(rng: Random) -> list[str]:
    """Return a transaction for the time of a demotion. Some need neither a sequence nor a lock that others hold."""
    note = ["BEGIN", "INSERT INTO ledger (number, amount) VALUES (0, 0)", "COMMIT"]
    return rng.choice((note, note, draw_transfer(rng), draw_change(rng)))
