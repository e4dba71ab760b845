"""A toy database for testing the simulator itself: all nodes share one SQLite database behind one lock.

The lock makes it strictly serializable. It supports enough SQL for the workloads, and its nodes send each other
messages only to exercise the simulated network. The `bug` argument injects a defect that the history checkers must
detect:

- "stale-read": an autocommit read may see an old copy of the database.
- "torn": a transaction sometimes loses one of its writes.
- "lost-update": transactions read from a snapshot and take no lock.
"""

from __future__ import annotations

import asyncio
import re
import sqlite3
import weakref
from collections.abc import Sequence
from random import Random
from typing import Any

import msgspec

from txndb.exceptions import InternalError, OutcomeUnknownError, RetryError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import NodeId
from txndb.sim.machine.host import Parts, SimEnvironment
from txndb.sim.machine.loop import Incarnation
from txndb.storage.engine import WriteBatch


class ToyResult(msgspec.Struct):
    tag: str
    rows: list[tuple[Any, ...]]


def memory(owner: object) -> sqlite3.Connection:
    """Open an in-memory SQLite database that is closed when `owner` is garbage collected.

    A simulated crash runs no cleanup code, so the connection would otherwise leak.
    """
    # The garbage collector, which closes it, runs in whatever thread allocates.
    made = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    weakref.finalize(owner, made.close)
    return made


class ToyDatabase:
    """The SQLite database and the global lock that all fake nodes (`ToyNode`) of a simulation share."""

    def __init__(self, bug: str = "") -> None:
        self.bug = bug
        self.rng = Random(7)
        self.sql = memory(self)
        self.old: sqlite3.Connection | None = None
        self.owner: ToySession | None = None
        self.writers_waiting = 0

    def free(self) -> bool:
        if self.owner is not None and not self.owner.incarnation.alive:
            self.sql.execute("ROLLBACK")
            self.owner = None
        return self.owner is None

    def copy(self, owner: object) -> sqlite3.Connection:
        target = memory(owner)
        self.sql.backup(target)
        return target


class ToySession:
    def __init__(self, node: ToyNode, incarnation: Incarnation) -> None:
        self.node = node
        self.db = node.db
        self.incarnation = incarnation
        self.status = "I"
        self.closed = False
        self._written: list[tuple[str, tuple[Any, ...]]] = []
        self._saved = 0
        self._view: sqlite3.Connection | None = None

    async def execute(self, sql: str, params: Sequence[Any] = ()) -> ToyResult:
        self.node.tell(sql.encode())
        await asyncio.sleep(0.0005)
        self._check_open()
        word = sql.split()[0]
        if sql.startswith("ALTER TABLE"):
            return ToyResult("ALTER TABLE", [])
        if word == "BEGIN":
            if self.db.bug == "lost-update":
                self._view = self.db.copy(self)
            else:
                await self._acquire()
            self.status = "T"
            return ToyResult("BEGIN", [])
        if word == "SAVEPOINT" or sql.startswith("ROLLBACK TO"):
            if word == "SAVEPOINT":
                self._saved = len(self._written)
            del self._written[self._saved :]
            return self._run(self._view or self.db.sql, sql, params)
        if word in ("COMMIT", "ROLLBACK"):
            return self._end(word)
        if self.status == "I":
            if (
                word == "SELECT"
                and self.db.bug == "stale-read"
                and self.db.old
                and self.db.rng.random() < 0.3
            ):
                return self._run(self.db.old, sql, params)
            await self._acquire()
            result = self._run(self.db.sql, sql, params)
            self._end("COMMIT")
            return result
        if self.node.env.rand.randrange(50) == 0 and self.db.bug != "lost-update":
            raise RetryError("the toy wants you to try again")
        if word != "SELECT":
            self._written.append((sql, tuple(params)))
            if self.db.bug == "torn" and len(self._written) > 1 and self.db.rng.random() < 0.05:
                return ToyResult("UPDATE 1", [])
        return self._run(self._view or self.db.sql, sql, params)

    def cancel(self, *, client_gone: bool = False) -> None:
        pass

    async def close(self) -> None:
        self.closed = True
        if self.status != "I":
            self._end("ROLLBACK")

    def _check_open(self) -> None:
        if self.closed:
            raise RetryError("the client hung up")

    async def _acquire(self) -> None:
        while True:
            if self.db.free():
                break
            await asyncio.sleep(0.001)
            self._check_open()
        self.db.owner = self
        self.db.sql.execute("BEGIN")

    def _end(self, word: str) -> ToyResult:
        written, self._written = self._written, []
        self.status = "I"
        if self._view is not None:
            self._view.close()
            self._view = None
            if word == "COMMIT":
                for sql, params in written:
                    self._run(self.db.sql, sql, params)
        else:
            if self.db.bug == "stale-read" and self.db.rng.random() < 0.2 and word == "COMMIT":
                self.db.old = None
            self.db.sql.execute(word)
            self.db.owner = None
            if self.db.bug == "stale-read" and self.db.old is None:
                self.db.old = self.db.copy(self.db)
        if word == "COMMIT" and written and self.node.env.rand.randrange(100) == 0:
            raise OutcomeUnknownError("the toy does not tell")
        return ToyResult(word, [])

    @staticmethod
    def _run(connection: sqlite3.Connection, sql: str, params: Sequence[Any]) -> ToyResult:
        text = re.sub(r"\$(\d)", r":p\1", sql).replace(" FOR UPDATE", "")
        # Use named parameters, because some releases of Python 3.12 warn about numbered ones.
        named = {f"p{n}": value for n, value in enumerate(params, 1)}
        try:
            cursor = connection.execute(text, named)
        except sqlite3.IntegrityError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_CONSTRAINT_CHECK:
                raise
            raise sql_error(SqlState.CHECK_VIOLATION, str(error)) from error
        rows = cursor.fetchall()
        return ToyResult(f"{text.split()[0]} {max(cursor.rowcount, len(rows))}", rows)


class Rangeless:
    """A no-op implementation of the range-related methods of `txndb.sim.machine.host.Core`."""

    async def close(self) -> None:
        pass

    def transfer_lease(self, draw: int) -> None:
        pass

    async def drain(self) -> None:
        pass

    def validate(self) -> None:
        pass

    async def split_at_work(self, kind: str) -> None:
        pass

    def commits(self) -> dict[int, int]:
        return {}

    def installs(self) -> bool:
        return False

    def handed(self) -> dict[int, int]:
        return {}

    def leads(self) -> list[int]:
        return []

    def raft_logs(self) -> dict[int, dict[int, tuple[int, bytes]]]:
        return {}

    def leader_terms(self) -> dict[int, int]:
        return {}

    def leases(self) -> list[int]:
        return []

    def applied(self, after: dict[int, int]) -> dict[int, list[tuple[int, int]]]:
        return {}

    def replica_checksums(self) -> dict[int, tuple[int, bytes]]:
        return {}

    def pending(self) -> list[str]:
        return []


class ToyNode(Rangeless):
    def __init__(self, env: SimEnvironment, db: ToyDatabase) -> None:
        self.env = env
        self.db = db
        self.number = NodeId(env.host.machine)
        self.peers_up: dict[NodeId, bool] = {}
        self.engine = env.open_engine()
        self.frames = 0

    async def start(self, join: list[str], advertise: str) -> None:
        self.env.transport.start(self.number, 1, b"toy", self)
        for address in join:
            answer = await self.env.transport.call(address, "join", advertise.encode(), 5_000_000)
            assert answer == b"welcome " + advertise.encode()
        for machine in range(1, 8):
            self.env.transport.set_address(NodeId(machine), f"10.0.0.{machine}:7000")
        await self.env.engine_io.run(self.engine.sync)

    async def new_session(self, user: str, database: str) -> ToySession:
        assert (user, database) == ("root", "defaultdb")
        return ToySession(self, self.env.incarnation)

    def validate(self) -> None:
        assert all(isinstance(up, bool) for up in self.peers_up.values())

    def replica_checksums(self) -> dict[int, tuple[int, bytes]]:
        return {1: (0, b"same")} if self.number <= 3 else {}

    def tell(self, payload: bytes) -> None:
        for peer in sorted(self.peers_up):
            self.env.transport.send(peer, payload)

    # --- Receiver

    def on_message(self, sender: NodeId, payload: bytes) -> None:
        self.frames += 1
        batch = WriteBatch()
        batch.put(self.frames.to_bytes(8, "big"), payload)
        self.engine.write(batch)

    def on_peer_up(self, peer: NodeId) -> None:
        self.peers_up[peer] = True

    def on_peer_down(self, peer: NodeId) -> None:
        del self.peers_up[peer]

    async def on_call(self, method: str, payload: bytes) -> bytes:
        if method == "join":
            return b"welcome " + payload
        raise InternalError(f"no method {method}")

    async def on_snapshot(self, sender: NodeId, header: bytes, chunks: Any) -> bytes:
        received = [chunk async for chunk in chunks]
        return header + b"".join(received)


def toy_parts(bug: str = "") -> Parts:
    """Return the factory (`Parts`) for fake nodes that share one SQLite database. `bug` names a defect to inject."""
    db = ToyDatabase(bug)

    async def open_core(env: SimEnvironment) -> ToyNode:
        return ToyNode(env, db)

    return Parts(open_core)


def torn_parts() -> Parts:
    """Return the factory (`Parts`) for SQLite-backed fake nodes whose transactions sometimes lose a write."""
    return toy_parts("torn")
