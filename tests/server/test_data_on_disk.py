"""Tests of file permissions, RocksDB options, and how the shipped deployment files initialize a cluster."""

from __future__ import annotations

import re
import shutil
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import txndb
from txndb.exceptions import StoreError
from txndb.host import platform
from txndb.server import resources
from txndb.server.config import ConfigError, parse_size
from txndb.storage.engine import WriteBatch
from txndb.testing.cluster import free_port
from txndb.tools.localcluster import LocalNode, wait_replicated

CLUSTER = Path(__file__).parents[2] / "cluster"


def open_to_others(data: Path) -> list[str]:
    return [path.name for path in (data, *data.rglob("*")) if path.stat().st_mode & 0o077]


@pytest.mark.slow
@pytest.mark.process
def test_data_files_are_owner_only_and_looser_permissions_are_fixed_at_start(tmp_path) -> None:
    data = tmp_path / "data"
    with txndb.connect(str(data), autocommit=True) as conn:
        conn.execute("CREATE TABLE t AS SELECT 'secret' AS v")
    assert open_to_others(data) == []
    for path in (data, *data.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    node = LocalNode(1, tmp_path, [])
    node.spawn()
    try:
        node.wait_ready()
        assert open_to_others(data) == []
    finally:
        node.kill()
    unit = (CLUSTER / "systemd" / "txndb@.service").read_text()
    assert "StateDirectoryMode=0700" in unit and "UMask=0077" in unit


def test_rocksdb_keeps_its_bloom_filter_and_cache_size_when_reopened(tmp_path) -> None:
    from txndb.storage.rocks import engine as rocks

    for _ in range(2):
        with closing(rocks.RocksEngine(str(tmp_path), cache_bytes=48 << 20)) as engine:
            assert engine._db.property_int_value("rocksdb.block-cache-capacity") == 48 << 20
            assert "filter_policy=bloomfilter" in max(tmp_path.glob("OPTIONS-*")).read_text()


def test_storage_engine_reports_a_compaction_backlog_without_stalling_writes(tmp_path) -> None:
    from txndb.storage.rocks import engine as rocks

    with closing(rocks.RocksEngine(str(tmp_path))) as engine:
        engine._db.set_options({"disable_auto_compactions": "true"})
        assert not engine.is_behind()
        for _ in range(40):  # RocksDB would stop writes at 36 files
            batch = WriteBatch()
            batch.put(b"k", b"v")
            engine.write(batch)
            engine.flush_memtables()
            engine._db.flush(True)
        assert engine.is_behind()
        engine._db.set_options(
            {"disable_auto_compactions": "false", "level0_file_num_compaction_trigger": "100"}
        )
        assert engine._db.property_int_value("rocksdb.is-write-stopped") == 0
        engine._db.compact_range(None, None)
        assert not engine.is_behind()


def test_compactions_are_deferred_during_a_bulk_load(tmp_path) -> None:
    from txndb.storage.rocks import engine as rocks

    def compacts_at() -> int:
        engine.sync()
        newest = max(tmp_path.glob("OPTIONS-*")).read_text()
        return int(re.findall(r"level0_file_num_compaction_trigger=(\d+)", newest)[0])

    now_s = 0.0
    with closing(rocks.RocksEngine(str(tmp_path), monotonic_s=lambda: now_s)) as engine:
        for pause_s, files in ((10, 4), (10, 4), (1, 16), (1, 16)):
            now_s += pause_s
            engine.flush_memtables()
            assert not engine.is_behind() and compacts_at() == files
        now_s += rocks.BULK_S
        options_before = sorted(tmp_path.glob("OPTIONS-*"))
        assert not engine.is_behind() and engine.needs_sync()
        assert sorted(tmp_path.glob("OPTIONS-*")) == options_before  # `is_behind` runs on the event loop.
        assert compacts_at() == 4 and not engine.needs_sync()


def test_default_cache_size_follows_the_cgroup_memory_limit_and_the_cache_option_accepts_units(
    tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(platform, "_CGROUPS", tmp_path)
    (tmp_path / "memory.max").write_text(f"{256 << 20}\n")
    assert resources.default_cache_bytes() == 32 << 20
    assert parse_size("--cache", "1.5GB") == 3 << 29
    for text in ("100", "1 PB", "much", "-1GB"):
        with pytest.raises(ConfigError):
            parse_size("--cache", text)


@pytest.mark.parametrize("file", ["systemd/node.env", "compose/compose.yaml", "kubernetes/txndb.yaml"])
def test_deployment_file_lists_three_join_addresses(file) -> None:
    lines = [line for line in (CLUSTER / file).read_text().splitlines() if not line.startswith("#")]
    joins = re.findall(r"--join (\S+)", "\n".join(lines))
    assert joins and all(join.count(",") == 2 for join in joins)
    assert all("join" in line for line in lines if "start --data" in line and "\\" not in line)
    guard = '[ -z "$MAY_FOUND" ] ||' if "kubernetes" in file else "[ -e /backups/.founded ] ||"
    assert all(guard in line for line in lines if "--init" in line)


@pytest.mark.slow
@pytest.mark.process
def test_node_started_with_the_init_flag_rejoins_its_cluster_after_losing_its_disk(tmp_path) -> None:
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        LocalNode(n, tmp_path / str(n), ["--init"] * (n == 1), rpc=rpc) for n, rpc in enumerate(addresses, 1)
    ]
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.kill)
            node.spawn(addresses)
        (cluster_id,) = {node.wait_ready(90).cluster_id for node in nodes}
        wait_replicated(nodes)
        with txndb.connect(nodes[0].url, autocommit=True) as conn:
            conn.execute("CREATE TABLE t AS SELECT 7 AS v")
        for node in nodes:
            node.kill()
        shutil.rmtree(tmp_path / "1")
        nodes[0].spawn(addresses)
        while "--init: waiting for" not in nodes[0].log_path.read_text():
            with pytest.raises(StoreError, match="not ready"):
                nodes[0].wait_ready(0.5)
        for node in nodes[1:]:
            node.spawn(addresses)
        assert nodes[0].wait_ready(90).cluster_id == cluster_id
        with txndb.connect(nodes[0].url) as conn:
            assert conn.execute("TABLE t").fetchall() == [(7,)]
