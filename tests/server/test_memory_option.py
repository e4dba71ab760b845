"""`--memory` is divided among processes, caches and statements, and `txndb_internal.memory` shows its use."""

from pathlib import Path

import pytest

import txndb
from txndb.host import platform
from txndb.resources.limits import NodeLimits
from txndb.server.config import ConfigError
from txndb.server.resources import MB, plan_memory, shared_memory_warning


def test_memory_and_cache_options_are_divided_among_worker_processes() -> None:
    assert plan_memory(1024 * MB, processes=2) == plan_memory(512 * MB)
    plan = plan_memory(2048 * MB, 400 * MB, processes=2)
    assert (plan.total_bytes, plan.block_cache_bytes) == (1024 * MB, 200 * MB)
    assert plan_memory(plan.total_bytes, plan.block_cache_bytes) == plan


def test_memory_option_is_rejected_if_it_leaves_too_little_for_statements() -> None:
    plan_memory(320 * MB)
    with pytest.raises(ConfigError, match="--memory is too small"):
        plan_memory(512 * MB, 400 * MB)


def test_default_memory_size_follows_the_container_limit_and_grows_to_fit_other_options(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(platform, "memory_limit_bytes", lambda: 800 * MB)
    assert plan_memory().total_bytes == 600 * MB
    plan = plan_memory(None, 700 * MB, NodeLimits(query_memory_bytes=500 * MB))
    assert (plan.block_cache_bytes, plan.working_bytes) == (700 * MB, 1000 * MB)


def test_memory_table_shows_the_budget_of_an_embedded_database_and_usage_per_session(tmp_path: Path) -> None:
    with txndb.connect(tmp_path / "data", memory="400MB") as conn:
        conn.execute("DECLARE c CURSOR FOR SELECT g FROM generate_series(1, 20000) g ORDER BY -g")
        conn.execute("FETCH c")
        assert conn.execute("SELECT sum(bytes) FROM txndb_internal.memory").fetchall() == [(400 * MB,)]
        mine = "SELECT kind FROM txndb_internal.memory WHERE pid = pg_backend_pid() AND bytes > 1e6"
        assert conn.execute(mine).fetchall() == [("query",)]
        conn.commit()
        # The event loop closes the cursor's operators one after the other, within a few iterations.
        assert any(conn.execute(mine).fetchall() == [] for _ in range(20))
        with pytest.raises(txndb.InterfaceError, match="already open"):
            txndb.connect(tmp_path / "data", memory="1GB")


@pytest.mark.parametrize(
    ("nodes", "limit", "advice"), [(2, None, ""), (3, None, "1000MB"), (3, 2000 * MB, "")]
)
def test_node_warns_if_the_default_budgets_of_a_machines_nodes_exceed_its_memory(
    monkeypatch, nodes, limit, advice
):
    monkeypatch.setattr(platform, "machine_memory_bytes", lambda: 6000 * MB)
    monkeypatch.setattr(platform, "memory_limit_bytes", lambda: limit)
    assert shared_memory_warning(nodes).rpartition("--memory ")[2] == advice
