"""Tests CREATE INDEX CONCURRENTLY under concurrent writes: an index must find the same rows as a table scan.

The `ddl` workload runs this alongside its own tables. Rows are inserted, updated, given new primary keys and deleted,
at SERIALIZABLE and at READ COMMITTED. Meanwhile GIN, GiST, HNSW, collated and unique expression indexes are built,
interrupted by faults, resumed and dropped.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Any, Final

from txndb.exceptions import FeatureNotSupportedError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import SqlClient

_KEYS: Final = 8
_TAGS: Final = 3
_EXPECTED: Final = (SqlState.UNIQUE_VIOLATION, SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE)
"""Expected errors: duplicates, and an index that was dropped during its build."""
_CHANGES: Final = (
    "INSERT INTO tags VALUES ({k}, {n}, ARRAY[{tag}])",
    "UPDATE tags SET n = {n}, a = ARRAY[{tag}, 1] WHERE k = {k}",
    "UPDATE tags SET k = {n} % 8 WHERE k = {k}",
    "DELETE FROM tags WHERE a @> ARRAY[{tag}] AND k + 0 = {k}",
)
_WORDS: Final = "n::text || ' ' || k::text"
_DEFINITIONS: Final = (
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS tags_a ON tags USING gin (a)",
    "CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS tags_n ON tags (abs(n))",
    "DROP INDEX IF EXISTS tags_a, tags_n, tags_r, tags_v, tags_c, tags_u, tags_t",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS tags_r ON tags USING gist (int4range(n, n + k))",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS tags_v ON tags USING hnsw ((ARRAY[n, k]::vector(2)) vector_l2_ops)",
    f"CREATE INDEX CONCURRENTLY IF NOT EXISTS tags_t ON tags USING gin (({_WORDS}) gin_trgm_ops)",
)
_DEFINING: Final = 0.25
_LOOKS: Final = (
    ("a @> '{1}'", "1 = ANY (a)"),
    ("abs(n) BETWEEN 0 AND 99", "true"),
    ("int4range(n, n + k) @> 6", "n <= 6 AND 6 < n + k"),
    (f"({_WORDS}) % '12 3'::text", f"similarity({_WORDS}, '12 3') >= 0.3"),
    (
        "true ORDER BY ARRAY[n, k]::vector(2) <-> '[5,0]', k LIMIT 2",
        "true ORDER BY (n - 5) * (n - 5) + k * k, k LIMIT 2",
    ),
)
"""Pairs of equivalent conditions, of which only the first can use an index."""
_COLLATIONS: Final = (
    "CREATE COLLATION IF NOT EXISTS english (provider = icu, locale = 'en')",
    "CREATE COLLATION IF NOT EXISTS anycase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
)
"""Collation definitions, which need ICU."""
_LETTER: Final = "substr('abcdefghijklABCDEFGHIJKL', n + 1, 1)"
_COLLATED_DEFINITIONS: Final = (
    f"CREATE INDEX CONCURRENTLY IF NOT EXISTS tags_c ON tags (({_LETTER}) COLLATE english)",
    f"CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS tags_u ON tags (({_LETTER}) COLLATE anycase)",
)
_COLLATED_LOOKS: Final = (
    (f"{_LETTER} COLLATE english BETWEEN 'C' AND 'h'", "n = 14 OR n % 12 BETWEEN 3 AND 6 OR n = 7"),
    (f"{_LETTER} COLLATE anycase BETWEEN 'A' AND 'l'", "true"),
)


class Tags:
    """The operations and checks on the table `tags`. They draw from their own random number generator."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []
        self._definitions: tuple[str, ...] = _DEFINITIONS
        self._looks: tuple[tuple[str, str], ...] = _LOOKS

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE EXTENSION IF NOT EXISTS pg_trgm")
        await client.single("CREATE TABLE tags (k INT PRIMARY KEY, n INT, a INT[])")
        await client.single(
            "INSERT INTO tags SELECT k, k, ARRAY[k % 2] FROM generate_series(2, 6) k", writes=True
        )
        with suppress(FeatureNotSupportedError):
            for sql in _COLLATIONS:
                await client.single(sql)
            self._definitions = _DEFINITIONS + _COLLATED_DEFINITIONS
            self._looks = _LOOKS + _COLLATED_LOOKS
        for sql in self.rng.sample(
            self._definitions, 3
        ):  # Otherwise a short run would build hardly any index.
            await client.single(sql.replace(" CONCURRENTLY", ""), writes=True)

    async def change(self, client: SqlClient) -> None:
        """Change a row or an index."""
        rng = self.rng
        defines = rng.random() < _DEFINING
        sql = rng.choice(self._definitions if defines else _CHANGES)
        sql = sql.format(k=rng.randrange(_KEYS), n=rng.randrange(3 * _KEYS), tag=rng.randrange(_TAGS))
        begin = rng.choice(("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED"))

        async def perform() -> None:
            try:
                if defines:
                    await client.single(sql, writes=True)
                else:
                    await client.transaction(lambda: client.statement(sql), begin)
            except TxndbError as error:
                if error.code not in _EXPECTED:
                    raise
                await client.leave()

        await client.operation("tag", None, sql, perform)

    async def compare(self, client: SqlClient) -> None:
        """Check in one transaction that the indexes return the same rows as full scans."""

        async def rows(condition: str) -> list[Any]:
            return sorted((await client.statement(f"SELECT k, n FROM tags WHERE {condition}")).rows)

        async def read() -> list[tuple[list[Any], list[Any]]]:
            scanned = [await rows(plain) for _, plain in self._looks]
            await client.statement(
                "SET LOCAL enable_seqscan = off"
            )  # The planner would scan so small a table.
            return list(zip([await rows(indexed) for indexed, _ in self._looks], scanned, strict=True))

        async def perform() -> None:
            for found, scanned in await client.transaction(read, "BEGIN READ ONLY"):
                if found != scanned:
                    self.problems.append(
                        f"a scan of table tags returns {scanned}, but an index returns {found}"
                    )

        await client.operation("tags", None, None, perform)
