"""Tests of a node's HTTP endpoints for health, metrics and status."""

from __future__ import annotations

import asyncio

from txndb.server.http import HttpServer, HttpSource


async def fetch(port: int, path: str) -> tuple[int, str]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
    answer = (await reader.read()).decode()
    writer.close()
    head, _, body = answer.partition("\r\n\r\n")
    return int(head.split()[1]), body


def test_http_endpoints_report_the_current_node_state() -> None:
    async def scenario() -> None:
        serving = [True]
        source = HttpSource(
            lambda: serving[0],
            lambda: {"node": 3, "cluster_id": b"\x01"},
            lambda: {"txndb_commits_total": 5.0, "txndb_ranges": 2.0},
        )
        server = HttpServer(source)
        port = await server.start("127.0.0.1", 0)
        assert await fetch(port, "/healthz") == (200, "ok\n")
        serving[0] = False
        assert (await fetch(port, "/healthz"))[0] == 503
        assert (await fetch(port, "/healthz?draining=404"))[0] == 404
        source.has_quorum = lambda: False
        assert (await fetch(port, "/healthz?draining=404"))[0] == 503
        code, metrics = await fetch(port, "/metrics")
        assert code == 200
        assert {"txndb_commits_total 5.0", "txndb_ranges 2.0"} <= set(metrics.splitlines())
        assert "# TYPE txndb_commits_total counter" in metrics
        assert "process_resident_memory_bytes" in metrics
        code, status = await fetch(port, "/status")
        assert '"node":3' in status
        assert (await fetch(port, "/nothing"))[0] == 404
        await server.close()

    asyncio.run(scenario())
