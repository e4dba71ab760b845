"""Set-returning functions refuse arguments that none of their overloads takes."""

import pytest

from tests.support.sql.harness import Database, error_of, run_async


@pytest.mark.parametrize(
    "call",
    [
        "generate_series(timestamp '2024-01-01', timestamp '2024-01-01')",
        "generate_series(date '2024-01-01', date '2024-01-01')",
        "generate_subscripts(1, 1)",
    ],
)
def test_call_without_a_matching_overload_is_rejected(call):
    async def work():
        return await error_of(await Database().session(), f"SELECT * FROM {call}")

    assert run_async(work()).code == "42883"
