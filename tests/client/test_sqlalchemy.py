"""Tests of the SQLAlchemy dialect: URLs, types, streamed results and transaction retries."""

from __future__ import annotations

import asyncio
import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

from tests.support.client.event_loop import async_test
from txndb.client.protocol_session import read_arguments
from txndb.sqlalchemy import run_transaction, run_transaction_async
from txndb.sqlalchemy.urls import arguments_of


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id = orm.mapped_column(sa.Integer, primary_key=True)
    balance = orm.mapped_column(sa.Numeric(30, 2), index=True)
    notes = orm.mapped_column(postgresql.JSONB)
    moods = orm.mapped_column(sa.ARRAY(sa.Enum("ok", "so so", name="mood")))
    ages = orm.mapped_column(postgresql.INT4RANGE)


@pytest.mark.parametrize(
    ("url", "hosts", "path", "database"),
    [
        ("txndb://", (), None, "defaultdb"),
        ("txndb:////bank.db?database=d", (), "/bank.db", "d"),
        ("txndb://a,b/d", (("a", 7432), ("b", 7432)), None, "d"),
        ("txndb://a,b:9", (("a", 9), ("b", 9)), None, "defaultdb"),
        ("txndb:///d?host=a:1&host=b:2", (("a", 1), ("b", 2)), None, "d"),
        ("txndb://[::1]:9/d", (("::1", 9),), None, "d"),
    ],
)
def test_url_is_parsed_into_hosts_path_and_database(
    url: str, hosts: object, path: str | None, database: str
) -> None:
    target, _ = read_arguments(**arguments_of(sa.make_url(url)))
    assert (target.hosts, target.path, target.database) == (hosts, path, database)


def test_url_with_a_password_but_no_host_creates_no_directory() -> None:
    with pytest.raises(sa.exc.ArgumentError, match="has a password but no host"):
        sa.create_engine("txndb://app:secret@/shop")


@pytest.mark.slow
@pytest.mark.parametrize("version", [15, 18])
def test_rows_and_table_definitions_persist_after_the_sqlalchemy_engine_is_disposed(
    tmp_path: Path, version: int
) -> None:
    values = {
        "balance": Decimal("12345678901234567890.12"),
        "notes": ["100%", None],
        "moods": ["so so"],
        "ages": postgresql.Range(1, 5),
    }
    engine = sa.create_engine(f"txndb:///{tmp_path}/bank.db", json_deserializer=json.loads)
    Base.metadata.create_all(engine)
    run_transaction(orm.sessionmaker(engine), lambda session: session.add(Account(**values)))
    engine.dispose()
    with engine.connect().execution_options(postgresql_readonly=True) as conn:
        assert conn.dialect.server_version_info == (18, 0)
        reflected = sa.Table("account", sa.MetaData(), autoload_with=conn)
        assert [index.name for index in reflected.indexes] == ["ix_account_balance"]
        query = reflected.select().where(reflected.c.notes.has_key("100%"))
        assert conn.execute(query).mappings().all() == [{"id": 1, **values}]
        with pytest.raises(sa.exc.InternalError, match="read-only"):
            conn.execute(reflected.delete())
    engine.dispose()


def test_run_transaction_retries_on_a_new_connection_after_a_disconnect() -> None:
    engine = sa.create_engine("txndb://", poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    connections: list[Any] = []
    sa.event.listen(engine, "connect", lambda connection, _: connections.append(connection))

    def insert(conn: sa.Connection) -> object:
        conn.execute(sa.insert(Account))
        if len(connections) == 1:
            connections[0]._session.wire._sock.shutdown(2)
        return conn.scalar(sa.select(sa.func.count(Account.id)))

    assert run_transaction(engine, insert) == 1
    assert len(connections) == 2
    with pytest.raises(sa.exc.ArgumentError):
        run_transaction(engine.execution_options(isolation_level="AUTOCOMMIT"), insert)
    engine.dispose()


@pytest.mark.slow
@async_test
async def test_async_sessions_retry_conflicts_and_stream_results() -> None:
    engine = create_async_engine("txndb://")
    sessions = async_sessionmaker(engine)
    async with engine.begin() as conn:
        await conn.run_sync(Base.metadata.create_all)
        await conn.execute(sa.insert(Account), [{"balance": 0}] * 3)
    both_have_read = asyncio.Barrier(2)
    attempts = []

    async def add(session: AsyncSession) -> None:
        attempts.append(session)
        account = await session.get_one(Account, 1)
        if len(attempts) <= 2:
            await both_have_read.wait()
        account.balance += 1

    await asyncio.gather(*(run_transaction_async(sessions, add) for _ in range(2)))
    assert len(attempts) > 2
    async with sessions() as session:
        query = sa.select(Account.balance).where(Account.id > 0).order_by(Account.id)
        assert [balance async for balance in await session.stream_scalars(query)] == [2, 0, 0]
    await engine.dispose()


def test_engine_works_with_the_plain_connections_of_a_creator(embedded: Any) -> None:
    engine = sa.create_engine("txndb://", creator=embedded, pool_pre_ping=True, json_deserializer=len)
    with engine.connect().execution_options(
        isolation_level="READ COMMITTED", postgresql_readonly=True
    ) as conn:
        assert conn.get_isolation_level() == "READ COMMITTED"
        with pytest.raises(sa.exc.DBAPIError, match="read-only"):
            conn.exec_driver_sql("CREATE TABLE refused ()")
    with engine.connect() as conn:
        assert conn.scalar(sa.text("SHOW transaction_read_only; SELECT '%'")) == "off"
        assert conn.scalar(sa.text("SELECT '[1]'::json")) == 3
        series = sa.select(sa.func.generate_series(1, 3)).execution_options(yield_per=2)
        assert list(conn.scalars(series)) == [1, 2, 3]
        with pytest.raises(sa.exc.DBAPIError) as caught:
            conn.exec_driver_sql("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")
        assert caught.value.connection_invalidated
    engine.dispose()
