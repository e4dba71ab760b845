"""Finds the builds of txndb that a benchmark compares."""

from __future__ import annotations

import compileall
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

BUILD_HELP = "a Git revision, the directory of a checkout, or the path of a txndb executable"


@contextmanager
def program_of(build: str, repository: Path) -> Iterator[list[str]]:
    """Yield the command that runs a build. A revision or a checkout uses this Python and its packages."""
    path = Path(build).absolute()
    if path.is_file() and os.access(path, os.X_OK):
        yield [str(path)]
    elif (path / "txndb" / "server").is_dir():
        yield _from_source(path)
    else:
        command = ["git", "archive", "--end-of-options", build, "txndb"]
        archive = subprocess.run(command, cwd=repository, capture_output=True, check=False)
        if archive.returncode:
            raise SystemExit(f"{build} is not {BUILD_HELP}: {archive.stderr.decode().strip()}")
        with tempfile.TemporaryDirectory(prefix="txndb-build-") as directory:
            subprocess.run(["tar", "-xf", "-", "-C", directory], input=archive.stdout, check=True)
            yield _from_source(Path(directory))


def _from_source(root: Path) -> list[str]:
    compileall.compile_dir(root / "txndb", quiet=1)  # A late import must not compile during a measurement.
    # Without a safe path, the package in the current directory would come first.
    return ["env", f"PYTHONPATH={root}", "PYTHONSAFEPATH=1", sys.executable, "-m", "txndb.server"]
