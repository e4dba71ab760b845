"""Helpers for the tests of a simulated cluster that is demoted and promoted."""

from __future__ import annotations

from tests.support.cluster.lease_world import LeaseWorld
from txndb.encoding.keys import KEY_MAX, TABLES
from txndb.exceptions import TxndbError
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sim.clients import SimConnection
from txndb.sql.backup.archive import decode_page
from txndb.sql.catalog.descriptors import STANDBY_ID
from txndb.sql.catalog.store import BACKED_UP, NEXT_ID_KEY, descriptor_key
from txndb.sql.session.api import Notice
from txndb.sql.session.session import Session
from txndb.storage.history import Period

DEMOTE = "ALTER CLUSTER DEMOTE"
PROMOTE = "ALTER CLUSTER PROMOTE"


def code_of(world: LeaseWorld, connection: SimConnection, *statements: str) -> str:
    """Run statements, and return the SQLSTATE of the first that fails, or ""."""
    try:
        world.execute(connection, *statements)
    except TxndbError as error:
        return error.code
    return ""


def demote(world: LeaseWorld) -> dict[bytes, bytes]:
    """Demote the cluster, and return what a backup would copy at the timestamp of that commit."""

    async def find_commit() -> Timestamp:
        snapshot = world.node(1).snapshot()
        key = descriptor_key(STANDBY_ID)
        since = Timestamp(snapshot.fix() - make_timestamp(1_000_000))
        pages = [page async for page in snapshot.history(key, key + b"\0", Period(since, False))]
        return Timestamp(max(at for page in pages for _, at, _ in decode_page(page)))

    world.at(1, DEMOTE)
    return copied_data(world, world.run(find_commit()))


def copied_data(world: LeaseWorld, at: Timestamp | None = None) -> dict[bytes, bytes]:
    """Return the counters, descriptors and rows."""

    async def read() -> dict[bytes, bytes]:
        snapshot = world.node(1).snapshot(at)
        spans = (NEXT_ID_KEY, BACKED_UP[1]), (TABLES, KEY_MAX)
        return {key: value for span in spans async for page in snapshot.scan(*span) for key, value in page}

    return world.run(read())


def notices_of(connection: SimConnection) -> list[Notice]:
    """Remove and return the notices of the connection's statements."""
    session = connection._node_session
    assert isinstance(session, Session)
    return session.notices.take(1 << 20)
