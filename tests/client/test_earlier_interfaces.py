"""Programs that were written for earlier states of the driver keep working."""

import pytest
import sqlalchemy as sa

import txndb
from txndb.shell import describe


@pytest.fixture
def engine():
    engine = sa.create_engine("txndb://")
    yield engine
    engine.dispose()


def test_pooled_connection_shares_its_modes_and_cursor_names_with_the_dialect(engine):
    with engine.connect().execution_options(postgresql_deferrable=True) as conn:
        pooled = conn.connection.dbapi_connection
        pooled.set_mode("access", "READ ONLY")
        assert (pooled.modes["access"], pooled.modes["deferrable"]) == ("READ ONLY", "DEFERRABLE")
        assert engine.dialect.get_readonly(pooled)
        engine.dialect.set_isolation_level(pooled, "SERIALIZABLE")
        cursor = pooled.streaming_cursor().execute("SELECT current_setting('transaction_read_only')")
        assert conn.scalar(sa.select(1).execution_options(stream_results=True)) == 1
        assert cursor.fetchall() == [("on",)]
        before = pooled.ended_count
        pooled.commit()
        assert pooled.ended_count == before + 1
        pooled.set_mode("access", "")
        assert pooled.execute("SHOW transaction_read_only").fetchall() == [("off",)]


def test_protocol_session_takes_its_modes_directly(embedded):
    conn = embedded()
    session = conn.protocol_session
    session.autocommit = True
    assert conn.autocommit and session.autocommit
    session.autocommit = False
    session.begin_with("READ ONLY")
    assert conn.execute("SHOW transaction_read_only").fetchall() == [("on",)]


def test_shell_offers_its_query_of_databases(embedded):
    assert embedded().execute(describe.DATABASES, ["^defaultdb$"]).fetchall() == [("defaultdb", "root")]
