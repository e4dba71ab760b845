"""Runs a file of a user's tests in a pytest process of its own."""

import subprocess
import sys
from pathlib import Path


def run_pytest(directory: Path, *options: str, tests: str) -> str:
    (directory / "test_it.py").write_text(tests)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-s",
        "-p",
        "no:randomly",
        *options,
    ]
    # The development environment's other plugins only take time to import.
    command += [f"-pno:{name}" for name in ("anyio", "hypothesispytest", "django")]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr
