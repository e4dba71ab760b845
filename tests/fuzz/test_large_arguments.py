"""Built-ins charge their memory first, and yield or fail soon, however large their arguments are."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

SELECTIONS = {
    "a sample of all calls": ["--every=11"],
    "escapes in JSON and its paths": [r"(json_array\(|json_object\(|to_json|::jsonpath).*:(escapes|string)"],
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads the peak memory from /proc")
@pytest.mark.parametrize("name", SELECTIONS)
def test_large_arguments_are_charged_and_do_not_hold_the_event_loop(name: str) -> None:
    command = [sys.executable, "-m", "tests.fuzz.large_arguments", "--megabytes=8", *SELECTIONS[name]]
    result = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
