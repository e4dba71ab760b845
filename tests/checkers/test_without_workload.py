"""Tests the checkers `kv`, `cas-register` and `total-queue` on simulated histories that are converted to their format.

A history of the register workload becomes a `kv` or `cas-register` history. A history of the set workload becomes a
queue history: each addition becomes an enqueue, and each final read drains the queue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from msgspec.structs import replace

from txndb.checkers.history import Op
from txndb.checkers.models import judge
from txndb.sim.run import NODE_PARTS, Request, load_parts
from txndb.sim.world import World

pytestmark = pytest.mark.slow


def _cas_register(ops: list[Op]) -> Iterator[Op]:
    for op in ops:
        if op.f != "is":
            yield replace(op, type="fail") if op.value is False else op


def _kv(ops: list[Op]) -> Iterator[Op]:
    """Convert a register history to the `kv` model. A successful compare-and-set becomes a put."""
    put: dict[int, str] = {}
    for op in _cas_register(ops):
        if op.f == "read":
            yield replace(op, f="get", value=None if op.value is None else str(op.value))
        else:
            if op.type == "invoke":
                put[op.process] = str(op.value if op.f == "write" else op.value[1])
            yield replace(op, f="put", value=put[op.process])


def _queue(ops: list[Op]) -> Iterator[Op]:
    return (replace(op, f="enqueue" if op.f == "add" else "drain") for op in ops)


def _corrupt_last_read(ops: list[Op]) -> list[Op]:
    """Corrupt the last read: drop one element of a list, or substitute a value that was never written."""
    at = max(n for n, op in enumerate(ops) if op.type == "ok" and op.f == "read")
    value = ops[at].value[:-1] if isinstance(ops[at].value, list) else -1
    return [*ops[:at], replace(ops[at], value=value), *ops[at + 1 :]]


@pytest.mark.parametrize(
    ("workload", "models"),
    [("register", {"cas-register": _cas_register, "kv": _kv}), ("set", {"total-queue": _queue})],
)
def test_kv_cas_and_queue_checkers_accept_a_converted_history_and_reject_it_with_a_corrupted_read(
    workload: str, models: dict[str, Callable[[list[Op]], Iterator[Op]]]
) -> None:
    request = Request(workload=workload, faults="none", nodes=3, seconds=1.0)
    world = World(request.options(1), load_parts(NODE_PARTS))
    assert world.run().ok
    history = world.history.ops
    for model, form in models.items():
        assert judge(list(form(history)), model).valid is True
        assert judge(list(form(_corrupt_last_read(history))), model).valid is False
