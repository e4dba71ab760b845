"""The docs page "The life of a statement" must match the function calls in a simulated three-node cluster."""

from __future__ import annotations

import asyncio
import re
import sys
from pathlib import Path

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.pgwire import backend, frontend
from txndb.server.pg.connection import PgConnection
from txndb.server.pg.listener import PgServer

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/architecture/life-of-a-statement.md").read_text("utf-8")
SECTIONS = {text.partition("\n")[0]: text for text in PAGE.split("\n## ") if "```sql" in text}
GATEWAY = 2


class Client(asyncio.Transport):
    """A fake client connection to the gateway node. It replaces a socket, which the simulator does not have."""

    def __init__(self, world):
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 2)})
        self._world = world
        self._parser = backend.BackendParser()
        self._ready = world.loop.create_future()
        self._errors = []
        self._in_gateway = world.hosts[GATEWAY - 1].incarnation.call_soon
        self._in_gateway(self._connect)
        self._send(frontend.startup({"user": "root", "database": "defaultdb"}))

    def _connect(self):
        self._stream = PgConnection(PgServer(self._world.node(GATEWAY).new_session)).stream
        self._stream.connection_made(self)

    def _send(self, data):
        self._in_gateway(lambda: self._stream.data_received(data))
        self._world.finish(self._ready)
        self._ready = self._world.loop.create_future()
        assert self._errors == []

    def run(self, statements):
        for statement in statements:
            self._send(frontend.query(statement))
        self._world.wait(0.05)  # A two-phase commit is resolved in the background.

    def write(self, data):
        for message in self._parser.feed(data):
            if isinstance(message, backend.ErrorResponse):
                self._errors.append(message)
            elif isinstance(message, backend.ReadyForQuery):
                self._ready.set_result(None)

    def is_closing(self):
        return False

    def close(self):
        """Do nothing, because a simulated connection has no socket."""


def trace_calls(statements):
    """Run the statements once to cache their plans, and then again with tracing.

    Return the name and file of each Python function that started or resumed during the second run.
    """
    world = LeaseWorld()
    world.at(
        1,
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int)",
        "INSERT INTO accounts VALUES (1, 100), (2, 100)",
        "ALTER TABLE accounts SPLIT AT VALUES (2)",
    )
    world.wait(2)  # Let the new range elect its leader.
    client = Client(world)
    client.run(statements)
    calls = []

    def record(frame, event, argument):
        if event == "call":
            calls.append((frame.f_code.co_qualname, frame.f_code.co_filename))

    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        client.run(statements)
    finally:
        sys.setprofile(previous)
    return calls


@pytest.mark.parametrize("title", SECTIONS)
def test_statement_calls_the_functions_in_the_order_that_the_docs_describe(title):
    section = SECTIONS[title]
    statements = re.search(r"```sql\n(.*?)```", section, re.DOTALL)[1].splitlines()
    steps = "".join(re.findall(r"^\d+\. .*\n(?:   .*\n)*", section, re.MULTILINE))
    functions = re.findall(r"\[`([\w.]+)`\]\(\.\./\.\./([\w/]+\.py)\)", steps)
    assert len(functions) >= 4
    remaining_calls = iter(trace_calls(statements))
    for name, path in functions:
        qualified_name = name.removeprefix(Path(path).stem + ".")
        assert (qualified_name, str(ROOT / path)) in remaining_calls, (
            f"{name} does not run after the step before it"
        )
