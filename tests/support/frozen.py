"""Databases as earlier releases stored them, for the tests of old data.

This release cannot write the old forms. `tests/frozen` therefore holds the catalog and the rows that release 0.22 wrote
for a script while it ran at an old cluster version. `make frozen` adds the records that are missing, and needs the
Git history. A record never changes, because its name is a hash of its version and its script.

A step of a script is SQL, or one of:

    \\connect DATABASE [MODE]    go on in a new session, with that value of `txndb.compatibility`
    \\next_id NUMBER             use up the ids below that number
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest import mock

import pytest

from tests.support.releases import RELEASES, extract
from tests.support.sql.harness import Database
from txndb.cluster.sql import layer
from txndb.releases.versions import BINARY_VERSION

DIRECTORY = Path(__file__).parents[1] / "frozen"
_WRITER = Path(__file__).with_name("freezing.py")
_may_freeze = False


def pytest_addoption(parser):
    parser.addoption(
        "--freeze", action="store_true", help="let an earlier release write the missing old databases"
    )


def pytest_configure(config):
    global _may_freeze
    _may_freeze = config.getoption("freeze")


def frozen_rows(version, *steps):
    """Return the keys and values that a cluster of an old version has after a script."""
    request = {"cluster_version": version, "script": [" ".join(step.split()) for step in steps]}
    path = DIRECTORY / f"{hashlib.sha256(json.dumps(request).encode()).hexdigest()[:12]}.json"
    if not path.exists():
        if not _may_freeze:
            pytest.fail(
                "no earlier release has written this database yet: run `make frozen TESTS=<this file>`"
            )
        path.write_text(json.dumps(request | {"rows": _freeze(request)}, indent=0) + "\n", "ascii")
    rows = json.loads(path.read_text("ascii"))["rows"]
    return [(base64.b64decode(key), base64.b64decode(value)) for key, value in rows.items()]


def _freeze(request):
    with tempfile.TemporaryDirectory() as directory:
        extract(RELEASES[22], Path(directory), "txndb", "tests/__init__.py", "tests/support")
        environment = os.environ | {"PYTHONPATH": directory, "PYTHONSAFEPATH": "1"}
        printed = subprocess.check_output([sys.executable, _WRITER, json.dumps(request)], env=environment)
    return json.loads(printed.splitlines()[-1])


def starting_as(version, *steps):
    """Return a context in which new clusters begin with the rows of `frozen_rows`, instead of an empty catalog."""
    return mock.patch.object(layer, "bootstrap_rows", return_value=frozen_rows(version, *steps))


async def old_database(version, *steps, held_at=BINARY_VERSION):
    """Return a database of this release that has what an old cluster version stored for a script."""
    with starting_as(version, *steps):
        return await Database(held_at).start()
