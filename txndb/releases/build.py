"""Identifies the code that runs, because many commits share the version of an unreleased build."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Final

from txndb.releases.versions import RELEASE

COMMIT_DIGITS: Final = 12
_ROOT: Final = Path(__file__).resolve().parents[2]
"""The directory that contains the package, which is a Git checkout or a directory of installed packages."""
_GIT_TIMEOUT_S: Final = 10
_REPOSITORY_VARIABLES: Final = ("GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""In a Git hook, these variables point to the repository of the hook, which may belong to another project."""


def describe() -> str:
    """Return the version, followed by the commit if that is known."""
    known = commit()
    return RELEASE if known is None else f"{RELEASE} (commit {known})"


def commit(root: Path = _ROOT) -> str | None:
    """Return the Git commit of the package in `root`, or None. It ends in `-dirty` if a checkout has been edited."""
    # `pip install --target` can put the package at the top of another project's checkout.
    is_checkout = (root / ".git").exists() and not any(root.glob("txndb-*.dist-info"))
    return _checked_out_commit(root) if is_checkout else _installed_commit(root)


def _checked_out_commit(root: Path) -> str | None:
    command = ["git", "describe", "--always", "--dirty", "--exclude=*", f"--abbrev={COMMIT_DIGITS}"]
    environment = {name: value for name, value in os.environ.items() if name not in _REPOSITORY_VARIABLES}
    try:
        done = subprocess.run(command, cwd=root, env=environment, capture_output=True, timeout=_GIT_TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return done.stdout.decode().strip() if done.returncode == 0 else None


def _installed_commit(root: Path) -> str | None:
    """Return the commit that the installer has recorded for an installation from a Git URL (PEP 610)."""
    for distribution in metadata.distributions(name="txndb", path=[str(root)]):
        with suppress(ValueError, KeyError, TypeError):  # The record has no commit, or is malformed.
            origin = json.loads(distribution.read_text("direct_url.json") or "{}")
            return str(origin["vcs_info"]["commit_id"][:COMMIT_DIGITS])
    return None
