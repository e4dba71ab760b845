"""count(*) over a join equals the number of rows that the join returns."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.sql.harness import Database, rows, run_async


@pytest.mark.parametrize("seed", range(6))
def test_count_star_over_a_join_equals_the_number_of_joined_rows(seed: int) -> None:
    random = Random(seed)

    def values(different: int) -> str:
        """Return a VALUES list whose keys may include NULLs and duplicates, depending on the seed."""
        keys: list[object] = ["NULL", *range(different)] if seed % 2 else list(range(different))
        chosen = random.choices(keys, k=20) if seed % 3 else random.sample(keys, len(keys))
        return ", ".join(f"({key}::int, {at})" for at, key in enumerate(chosen))

    async def run() -> None:
        session = await Database().session()
        for kind in ("JOIN", "LEFT JOIN", "FULL JOIN"):
            joined = f"(VALUES {values(15)}) a(k, n) {kind} (VALUES {values(12)}) b(k, n) ON a.k = b.k"
            read = await rows(session, f"SELECT * FROM {joined}")
            assert await rows(session, f"SELECT count(*) FROM {joined}") == [(len(read),)]
            some = sum(row[1] is not None and row[1] > 3 for row in read)
            assert await rows(session, f"SELECT count(*) FILTER (WHERE a.n > 3) FROM {joined}") == [(some,)]

    run_async(run())
