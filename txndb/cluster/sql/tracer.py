"""Starts tracing on all nodes for a statement, and collects the spans that they recorded."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.cluster.replicas.recorder import Recorder
from txndb.cluster.role import NodeRole
from txndb.exceptions import TxndbError, UnavailableError, log_if_internal
from txndb.primitives.ids import NodeId
from txndb.txn.gather import gather
from txndb.txn.tracing import Span

METHOD: Final = "trace"
CALL_TIMEOUT_US: Final = 2_000_000
SPANS_MAX: Final = 5_000
"""A node stops recording after this many spans."""
TRACE_TTL_US: Final = 600_000_000
"""A trace is discarded after this time, in case its gateway does not come back."""

TraceRequest = tuple[bytes, int, bool]
"""The cluster id, the statement, and whether recording starts or stops."""


class Tracer:
    """Starts, stops and collects traces, as a gateway and for other gateways."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._traced: dict[int, tuple[Recorder, int]] = {}
        """For each statement: its recorder, and the time when it began."""

    async def record(self, statement: int, *, on: bool) -> list[Span]:
        node = self._node
        question = msgspec.msgpack.encode((node.identity.cluster_id, statement, on))

        async def ask(peer: NodeId) -> list[Span]:
            try:
                response = await node.call_member(peer, METHOD, question, CALL_TIMEOUT_US)
                return msgspec.msgpack.decode(response, type=list[Span])
            except (TxndbError, msgspec.DecodeError) as error:
                log_if_internal(error)
                return []

        parts = await gather(
            [ask(member.node) for member in node.all_members() if member.node in node.live_peers]
        )
        return [span for part in (self._record_locally(statement, on=on), *parts) for span in part]

    def on_call(self, payload: bytes) -> bytes:
        cluster_id, statement, on = msgspec.msgpack.decode(payload, type=TraceRequest)
        if cluster_id != self._node.identity.cluster_id:
            raise UnavailableError(
                f"expected cluster {cluster_id.hex()} at this address, "
                f"found cluster {self._node.identity.cluster_id.hex()}"
            )
        return msgspec.msgpack.encode(self._record_locally(statement, on=on))

    def _record_locally(self, statement: int, *, on: bool) -> list[Span]:
        store = self._node.store
        time = self._node.env.time
        if on:
            active_recorder = store.recorder or Recorder(self._node.node, time.wall_us)
            store.set_recorder(active_recorder)
            self._traced[statement] = active_recorder, time.monotonic_us()
            return []
        recorder, _ = self._traced.pop(statement, (None, 0))
        if not self._traced:
            store.set_recorder(None)
        return recorder.spans[:SPANS_MAX] if recorder else []

    def on_time(self) -> None:
        """Stop a recorder that is full, and discard expired traces. Called about once a second."""
        for statement, (recorder, began_us) in list(self._traced.items()):
            if len(recorder.spans) > SPANS_MAX and self._node.store.recorder is recorder:
                self._node.store.set_recorder(None)
            if self._node.env.time.monotonic_us() - began_us > TRACE_TTL_US:
                self._record_locally(statement, on=False)
