"""The `txndb` package is itself the PEP 249 module, and imports the driver lazily."""

from __future__ import annotations

import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

import txndb
import txndb.client as driver

README = Path(__file__).resolve().parents[2] / "README.md"


def test_package_exports_every_public_name_of_the_driver() -> None:
    for name in driver.__all__:
        assert getattr(txndb, name) is getattr(driver, name), name
    assert set(txndb.__all__) == {*driver.__all__, "__version__"}
    assert set(txndb.__all__) <= set(dir(txndb))
    assert not hasattr(txndb, "nothing_of_the_kind")


def test_version_matches_the_package_metadata() -> None:
    assert txndb.__version__ == metadata.version("txndb")


@pytest.mark.slow
def test_importing_the_server_does_not_import_the_driver() -> None:
    program = "import sys, txndb, txndb.server.main; sys.exit('txndb.client' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], timeout=60).returncode == 0


def test_readme_python_example_transfers_money_between_two_accounts() -> None:
    """Run the README's last Python example against an embedded database."""
    block = README.read_text("utf-8").split("```python\n")[-1].split("```")[0]
    program = block.replace('txndb.connect("txndb://127.0.0.1:7432/defaultdb")', "database.clone()")
    connection = txndb.connect()
    try:
        cursor = connection.cursor()
        cursor.execute("CREATE TABLE accounts (id int PRIMARY KEY, balance int)")
        cursor.execute("INSERT INTO accounts VALUES (1, 100), (2, 0)")
        connection.commit()
        exec(compile(program, "README.md", "exec"), {"database": connection})
        cursor.execute("SELECT balance FROM accounts ORDER BY id")
        assert cursor.fetchall() == [(90,), (10,)]
    finally:
        connection.close()


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["pass", "gc.disable()", "gc.freeze()"])
def test_embedded_database_keeps_the_collectors_state_and_imports_no_server(setup: str) -> None:
    program = f"""
import gc, sys, txndb
{setup}
before = gc.isenabled(), gc.get_freeze_count() > 0
txndb.connect().close()
assert before == (gc.isenabled(), gc.get_freeze_count() > 0)
assert "txndb.server.main" not in sys.modules and "numpy" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)


@pytest.mark.slow
def test_embedded_database_imports_rare_subsystems_on_first_use() -> None:
    program = """
import sys, txndb
from concurrent.futures import ThreadPoolExecutor
from txndb.client.embedded_dialer import DEFERRED_MODULES

def run(*statements):
    with txndb.connect(autocommit=True) as conn:
        for sql in ("CREATE TABLE t (k int PRIMARY KEY, v text)", "INSERT INTO t VALUES (1, 'a')", *statements):
            conn.execute(sql)

run("SELECT * FROM t")
assert not (early := sys.modules.keys() & {"regex", *DEFERRED_MODULES}), early
rare = "EXPLAIN TABLE t", "SELECT v ~ 'a+' FROM t", "SHOW SCHEDULES", "CREATE INDEX CONCURRENTLY ON t (v)"
with ThreadPoolExecutor() as pool:
    list(pool.map(run, rare * 2))
for name in DEFERRED_MODULES:
    __import__(name)
"""
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)


@pytest.mark.slow
def test_server_defers_no_subsystem() -> None:
    program = """
import sys, txndb.cluster.node, txndb.server.pg.listener
from txndb.client.embedded_dialer import DEFERRED_MODULES
assert sys.modules.keys() >= set(DEFERRED_MODULES)
"""
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)
