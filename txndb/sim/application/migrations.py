"""The application's migrations.

None can deadlock with the clients in PostgreSQL: each transaction takes only one lock that they can hold up, and takes
it first. Every new object has a new name, so a migration that a fault has cut short does not disturb later ones.
"""

from __future__ import annotations

from random import Random
from typing import Final

import msgspec

_COLUMNS: Final = (
    ("accounts", "balance"),
    ("customers", "visits"),
    ("orders", "total"),
    ("lines", "product"),
    ("jobs", "order_id"),
    ("posts", "replies"),
    ("comments", "post"),
    ("counters", "n"),
    ("events", "kind"),
)
"""The values of `{table}` and `{column}`. These columns are never null."""
_ADD_COLUMN: Final = "ALTER TABLE {table} ADD COLUMN note_{n} int"
_DROP_COLUMN: Final = "ALTER TABLE {table} DROP COLUMN note_{n}"
_ADD_CHECK: Final = "ALTER TABLE {table} ADD CONSTRAINT check_{n} CHECK ({column} > -1000000)"
_DROP_CHECK: Final = "ALTER TABLE {table} DROP CONSTRAINT check_{n}"
_ADD_KEY: Final = "ALTER TABLE lines ADD CONSTRAINT key_{n} FOREIGN KEY (product) REFERENCES products"
_DROP_KEY: Final = "ALTER TABLE lines DROP CONSTRAINT key_{n}"


class Migration(msgspec.Struct, frozen=True):
    """A series of transactions, each of which is one statement or a list of them."""

    transactions: list[str | list[str]]
    runs_alone: bool = False
    """Whether PostgreSQL may fail it beside another migration, with a deadlock or "tuple concurrently updated"."""
    allows_block: bool = True

    def draw(self, rng: Random, number: int) -> list[list[str]]:
        """Return the statements of each transaction, for a random table. `number` goes into the new names."""
        table, column = rng.choice(_COLUMNS)
        return [
            [
                sql.format(table=table, column=column, n=number)
                for sql in ([one] if isinstance(one, str) else one)
            ]
            for one in self.transactions
        ]


MIGRATIONS: Final = {
    "add-column": Migration([_ADD_COLUMN, _DROP_COLUMN]),
    "rename": Migration(
        [["ALTER TABLE {table} RENAME TO away_{n}", "ALTER TABLE away_{n} RENAME TO {table}"]],
        runs_alone=True,
    ),
    "backfill": Migration(
        [
            [_ADD_COLUMN, "UPDATE {table} SET note_{n} = {column}", "CREATE INDEX ON {table} (note_{n})"],
            _DROP_COLUMN,
        ]
    ),
    "not-null": Migration(
        [_ADD_COLUMN + " DEFAULT 0", "ALTER TABLE {table} ALTER note_{n} SET NOT NULL", _DROP_COLUMN]
    ),
    "rewrite": Migration(
        [_ADD_COLUMN, "ALTER TABLE {table} ALTER note_{n} TYPE text USING {column}::text", _DROP_COLUMN]
    ),
    "index": Migration(["CREATE INDEX index_{n} ON {table} ({column})", "DROP INDEX index_{n}"]),
    "index-concurrently": Migration(
        ["CREATE INDEX CONCURRENTLY index_{n} ON {table} ({column})", "DROP INDEX CONCURRENTLY index_{n}"],
        runs_alone=True,
        allows_block=False,
    ),
    "check": Migration([_ADD_CHECK, _DROP_CHECK]),
    "check-not-valid": Migration(
        [_ADD_CHECK + " NOT VALID", "ALTER TABLE {table} VALIDATE CONSTRAINT check_{n}", _DROP_CHECK]
    ),
    "foreign-key": Migration([_ADD_KEY, _DROP_KEY]),
    "foreign-key-not-valid": Migration(
        [_ADD_KEY + " NOT VALID", "ALTER TABLE lines VALIDATE CONSTRAINT key_{n}", _DROP_KEY]
    ),
    "function": Migration(
        [
            "CREATE OR REPLACE FUNCTION price(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN n + {n}; END'"
        ],
        runs_alone=True,
    ),
    "view": Migration(
        ["CREATE OR REPLACE VIEW balances AS SELECT id, balance FROM accounts WHERE id > -{n}"]
    ),
    "grant": Migration(
        [["CREATE ROLE reader_{n}", "GRANT SELECT ON ALL TABLES IN SCHEMA shop TO reader_{n}"]],
        runs_alone=True,
    ),
    "comment-on": Migration(["COMMENT ON TABLE {table} IS 'Revision {n}'"]),
    "partition": Migration(["CREATE TABLE ledger_{n} PARTITION OF ledger FOR VALUES IN ({n})"]),
    "truncate": Migration(["TRUNCATE staging"]),
    "refresh": Migration(["REFRESH MATERIALIZED VIEW sales"]),
    "refresh-concurrently": Migration(["REFRESH MATERIALIZED VIEW CONCURRENTLY sales"]),
    "reference": Migration(["UPDATE rates SET percent = percent + 1"]),
}
