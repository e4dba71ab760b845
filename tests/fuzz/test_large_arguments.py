"""Built-ins charge their memory first, and yield or fail soon, however large their arguments are."""

from __future__ import annotations

import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest

from tests.support.sql.harness import Database, error_of, run_async
from txndb.sql.types.search.configurations import built_in_oid

SELECTIONS = {
    "a sample of all calls": ["--every=11"],
    "escapes in JSON and its paths": [r"(json_array\(|json_object\(|to_json|::jsonpath).*:(escapes|string)"],
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads the peak memory from /proc")
@pytest.mark.parametrize("name", ["escapes in JSON and its paths"])
def test_large_arguments_are_charged_and_do_not_hold_the_event_loop(name: str) -> None:
    command = [sys.executable, "-m", "tests.fuzz.large_arguments", "--megabytes=8", *SELECTIONS[name]]
    result = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.long(reason="The test above makes the same checks for other calls.")
@pytest.mark.skipif(sys.platform != "linux", reason="it reads the peak memory from /proc")
@pytest.mark.parametrize("name", ["a sample of all calls"])
def test_sample_of_all_calls_with_large_arguments(name):
    test_large_arguments_are_charged_and_do_not_hold_the_event_loop(name)


def test_long_name_of_a_search_configuration_is_not_copied() -> None:
    name = "É" * 1_000_000
    tracemalloc.start()
    try:
        assert built_in_oid("regconfig", name) is None
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < len(name)


def test_long_object_type_is_refused_instead_of_being_quoted() -> None:
    async def scenario() -> None:
        session = await Database().session()
        error = await error_of(session, "SELECT pg_get_object_address(repeat('a', 300000), '{t}', '{}')")
        assert error.code == "54000"

    run_async(scenario())
