"""The HTTP listener: /healthz, /readyz, /metrics (Prometheus text format), /status (JSON), and the web console.

It is a starlette application that uvicorn serves on the node's own event loop, without uvicorn's signal handlers.
Importing the two libraries costs 3 MB and 40 ms, so this module is imported only by a node that starts.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec
import uvicorn
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from txndb.console.console import PAGES, Console, path_of
from txndb.console.markup import asset
from txndb.host.platform import resident_bytes
from txndb.primitives.ids import NodeId
from txndb.primitives.metric_labels import split_labels
from txndb.resources.limits import HTTP_CONNECTIONS_MAX
from txndb.server.access.authenticator import Authenticator
from txndb.server.access.layer import TlsLayer, host_of
from txndb.server.access.rules import default_rules
from txndb.server.access.web import WebLogin
from txndb.server.config import is_loopback
from txndb.server.metrics import DESCRIPTIONS, PER_OBJECT, metric_of_sample, metric_type
from txndb.tls.tunnel import HANDSHAKE, Tunnel

if TYPE_CHECKING:
    from txndb.server.access.certificates import Certificates

BACKLOG: Final = 64
_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'; img-src data:; frame-ancestors 'none'",
    "Cache-Control": "no-store",
}


class HttpSource:
    """The callbacks from which the HTTP pages get the node's health, status and metrics. `txndb.server.main` supplies
    them.
    """

    def __init__(
        self,
        serving: Callable[[], bool],
        status: Callable[[], dict[str, Any]],
        metrics: Callable[[], dict[str, float]],
        trouble: Callable[[], str] = lambda: "",
        console: Console | None = None,
    ) -> None:
        self.trouble = trouble
        """Returns why the node cannot serve although it accepts connections, or "" if it can."""
        self.console = console
        self.serving = serving
        self.status = status
        self.metrics = metrics
        self.has_quorum: Callable[[], bool] = lambda: True
        """Returns whether the range of the catalog has a quorum, as far as the node knows."""
        self.warnings: Callable[[], list[str]] = list
        self.why_not_restored: Callable[[], str] = lambda: ""
        """Returns why a rolling restart must wait for this node although it serves, or "" if it need not."""
        self.metrics_by_node: Callable[[], Awaitable[dict[NodeId, dict[str, float]]]] | None = None
        """Returns the metrics of all node processes of this machine. If it is set, /metrics uses it instead of
        `metrics`.
        """


class _Collector:
    """A Prometheus collector for metric values that are given by node id.

    Each value gets a `node` label, unless the only id is 0, which stands for a single-process server.
    """

    def __init__(self, by_node: Mapping[NodeId, dict[str, float]]) -> None:
        self._by_node = by_node

    def collect(self) -> Iterator[Metric]:
        families = {name: _family(name) for name in PER_OBJECT}  # They are described even without a sample.
        for node, values in self._by_node.items():
            for key, value in values.items():
                sample, labels = split_labels(key)
                if node:
                    labels["node"] = str(node)
                name = metric_of_sample(sample)
                if name not in families:
                    families[name] = _family(name)
                families[name].add_sample(sample, labels, value)
        return map(families.__getitem__, sorted(families))


def _family(name: str) -> Metric:
    return Metric(name.removesuffix("_total"), DESCRIPTIONS.get(name, ""), metric_type(name))


def process_metrics() -> dict[str, float]:
    """This process's memory and processor time."""
    return {
        "process_resident_memory_bytes": float(resident_bytes()),
        "process_cpu_seconds_total": time.process_time(),
    }


def _console_routes(console: Console) -> list[Route]:
    async def page(name: str, request: Request) -> Response:
        return HTMLResponse(await console.page(name, request.query_params), headers=_HEADERS)

    return _page_routes(page)


def _page_routes(page: Callable[[str, Request], Awaitable[Response]]) -> list[Route]:
    files = {"console.css": "text/css", "console.js": "text/javascript"}
    return [
        *(Route(path_of(name), partial(page, name)) for name in PAGES),
        *(Route(f"/{name}", Response(asset(name), media_type=kind)) for name, kind in files.items()),
    ]


def _own_health_app(console: Console) -> Starlette:
    """Build the application that shows the node's own health at the address of each of the console's pages."""

    async def page(name: str, _: Request) -> Response:
        return HTMLResponse(console.own_health_page(name), 503, _HEADERS)

    return Starlette(routes=_page_routes(page))


def make_app(source: HttpSource) -> Starlette:
    """Build the application with all pages, which `WebLogin` must guard."""

    async def healthz(request: Request) -> Response:
        why = source.trouble() if source.serving() else "the node is starting or stopping"
        if why:
            # After 404, HAProxy sends no new clients, but leaves the open connections alone.
            keeps_sessions = request.query_params.get("draining") == "404" and source.has_quorum()
            return PlainTextResponse(f"not serving: {why}\n", 404 if keeps_sessions else 503)
        return PlainTextResponse("".join(f"warning: {text}\n" for text in source.warnings()) or "ok\n")

    async def readyz(request: Request) -> Response:
        if source.serving() and not source.trouble() and (why := source.why_not_restored()):
            return PlainTextResponse(f"not ready: {why}\n", 503)
        return await healthz(request)

    async def metrics(_: Request) -> Response:
        registry = CollectorRegistry()
        if source.metrics_by_node is None:
            registry.register(_Collector({NodeId(0): {**source.metrics(), **process_metrics()}}))
        else:
            registry.register(_Collector(await source.metrics_by_node()))
        return Response(generate_latest(registry), media_type=CONTENT_TYPE_LATEST)

    async def status(_: Request) -> Response:
        body = msgspec.json.encode({"time": time.time(), **source.status()}, enc_hook=_plain)
        return Response(body, media_type="application/json")

    return Starlette(
        routes=[
            Route("/healthz", healthz),
            Route("/readyz", readyz),
            Route("/metrics", metrics),
            Route("/status", status),
            *(_console_routes(source.console) if source.console else ()),
        ]
    )


def _plain(value: object) -> object:
    """Encode a value that msgspec does not support as its string."""
    return str(value)


class _Connection(H11Protocol):
    """An HTTP connection. When there are too many connections, the oldest is closed, so that idle clients cannot
    block a health check.
    """

    def __init__(self, encrypt: Callable[[asyncio.Transport], TlsLayer] | None, **of_uvicorn: Any) -> None:
        super().__init__(**of_uvicorn)
        self.began_s = 0.0
        self._encrypt = encrypt

    def data_received(self, data: bytes) -> None:
        encrypt = self._encrypt
        self._encrypt = None
        if encrypt is None or not data.startswith(HANDSHAKE):
            super().data_received(data)
            return
        self.transport = layer = encrypt(self.transport)
        self.scheme = "https"
        self.app_state = {"tunnel": layer.tunnel}
        layer.data_received(data)

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.began_s = time.monotonic()
        if len(self.connections) > HTTP_CONNECTIONS_MAX:
            oldest = min(cast(set[_Connection], self.connections), key=lambda each: each.began_s)
            self.connections.discard(oldest)
            oldest.transport.abort()


class _Server(uvicorn.Server):
    """A uvicorn server that leaves the process's signals to the node, and does not poll for its end."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._stopping = asyncio.Event()

    def stop(self) -> None:
        self.should_exit = True
        self._stopping.set()

    async def main_loop(self) -> None:
        """Renew the Date header once a second. uvicorn's own loop would wake an idle node ten times as often."""
        while not await self.on_tick(0):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await self._stopping.wait()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class HttpServer:
    """A node's HTTP listener. With `certificates` it uses TLS, and `authenticator` checks the logins.

    Without a `source`, it answers every request with 503 and the text of `why_starting`, until `serve` is called.
    """

    def __init__(
        self,
        source: HttpSource | None,
        authenticator: Authenticator | None = None,
        certificates: Callable[[], Certificates] | None = None,
        why_starting: Callable[[], str] = lambda: "",
    ) -> None:
        self._source = source
        self._why_starting = why_starting
        self._pages: ASGIApp | None = None
        self._host = ""
        self._authenticator = authenticator
        self._certificates = certificates
        self._server: _Server | None = None
        self._task: asyncio.Task[None] | None = None

    def serve(self, source: HttpSource, authenticator: Authenticator | None) -> None:
        """Begin to serve the pages. The listener has been started."""
        self._authenticator = authenticator
        certificates = self._certificates
        self._pages = WebLogin(
            make_app(source),
            authenticator or Authenticator(default_rules(secured=False, trust_remote=False).copy),
            None if certificates is None else lambda: certificates().token,
            None if source.console is None else _own_health_app(source.console),
            source.has_quorum,
            is_on_loopback=is_loopback(self._host),
        )

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        pages = self._pages or PlainTextResponse(
            f"not serving: the node is starting: {self._why_starting()}\n", 503
        )
        await pages(scope, receive, send)

    def _encrypt(self, certificates: Callable[[], Certificates], transport: asyncio.Transport) -> TlsLayer:
        authenticator = self._authenticator
        return TlsLayer(
            transport,
            Tunnel(certificates().http),
            partial(authenticator.log_tls_failure, "http", host_of(transport))
            if authenticator
            else lambda _: None,
        )

    async def start(self, host: str, port: int) -> int:
        """Start listening and return the bound port. Raise `OSError` if the address cannot be bound."""
        self._host = host
        if self._source is not None:
            self.serve(self._source, self._authenticator)
        encrypt = None if self._certificates is None else partial(self._encrypt, self._certificates)
        config = uvicorn.Config(
            self._answer,
            interface="asgi3",
            http=cast(Any, partial(_Connection, encrypt)),
            proxy_headers=False,  # A header must not choose the address that pg_hba.conf rules match.
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            ws="none",
            timeout_graceful_shutdown=1,
        )
        listener = socket.create_server(
            (host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET, backlog=BACKLOG
        )
        listener.setblocking(False)
        self._server = _Server(config)
        self._task = asyncio.get_running_loop().create_task(self._server.serve(sockets=[listener]))
        return int(listener.getsockname()[1])

    async def close(self) -> None:
        """Stop listening, end running requests."""
        if self._server is not None and self._task is not None:
            self._server.stop()
            await self._task
