"""Installs the peers by their package names, and runs their processes."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.support import ROOT
from bench.support.processor import process_tree

HOME = Path(os.environ.get("TXNDB_PEERS", ROOT / "build" / "peers"))
"""Where the peers are installed. If root runs the benchmark, the user `nobody` must be able to read it."""


def install(name: str, conda_packages: Sequence[str], pip_packages: Sequence[str] = ()) -> Path:
    """Install packages from conda-forge and PyPI unless that is done, and return the directory of their programs."""
    prefix = HOME / name
    programs = prefix / "bin"
    stamp = prefix / "installed"
    packages = " ".join([*conda_packages, *pip_packages])
    if stamp.exists() and stamp.read_text("utf-8") == packages:
        return programs
    if shutil.which("micromamba") is None:
        raise SystemExit(f"micromamba is needed to install {packages}.")
    create = ["micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "--override-channels"]
    subprocess.run([*create, "-c", "conda-forge", *conda_packages], check=True)
    if pip_packages:
        subprocess.run([programs / "python", "-m", "pip", "install", "--quiet", *pip_packages], check=True)
    stamp.write_text(packages, "utf-8")
    return programs


def send_to_trees(pids: Sequence[int], number: signal.Signals) -> None:
    """Send a signal to these processes and to all that they have started."""
    for pid in [member for root in pids for member in process_tree(root)]:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def running(
    command: Sequence[str | Path],
    log_path: Path,
    *,
    environment: Mapping[str, str] | None = None,
    user: str | None = None,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server in the directory of its log, and kill it and its children afterwards."""
    with log_path.open("ab") as log:
        process = subprocess.Popen(
            command,
            cwd=log_path.parent,
            env=environment,
            user=user,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    try:
        yield process
    finally:
        if process.poll() is None:
            send_to_trees([process.pid], signal.SIGKILL)
        process.wait()
