"""Identifies the code that runs, because many commits share the version of an unreleased build."""

from __future__ import annotations

import json
import subprocess
from importlib import metadata
from pathlib import Path
from typing import Final

from txndb.releases.versions import RELEASE

COMMIT_DIGITS: Final = 12
_ROOT: Final = Path(__file__).resolve().parents[2]
"""The directory that contains the package, which is a Git checkout or a directory of installed packages."""
_GIT_TIMEOUT_S: Final = 10


def describe() -> str:
    """Return the version, followed by the commit if that is known."""
    known = commit()
    return RELEASE if known is None else f"{RELEASE} (commit {known})"


def commit(root: Path = _ROOT) -> str | None:
    """Return the Git commit of the package in `root`, or None. It ends in `-dirty` if a checkout has been edited."""
    return _checked_out_commit(root) if (root / ".git").exists() else _installed_commit(root)


def _checked_out_commit(root: Path) -> str | None:
    command = ["git", "describe", "--always", "--dirty", "--exclude=*", f"--abbrev={COMMIT_DIGITS}"]
    try:
        done = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=_GIT_TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return done.stdout.strip() if done.returncode == 0 else None


def _installed_commit(root: Path) -> str | None:
    """Return the commit that the installer has recorded for an installation from a Git URL (PEP 610)."""
    for distribution in metadata.distributions(name="txndb", path=[str(root)]):
        origin = json.loads(distribution.read_text("direct_url.json") or "{}")
        if "vcs_info" in origin:
            return str(origin["vcs_info"]["commit_id"][:COMMIT_DIGITS])
    return None
