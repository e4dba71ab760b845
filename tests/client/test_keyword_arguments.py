"""Tests of libpq's parameters as keyword arguments of `connect`."""

import pytest

import txndb
from txndb.client.protocol_session import read_arguments


@pytest.mark.process
def test_keywords_alone_connect_to_a_server(node_url):
    [(host, port)] = read_arguments(node_url)[0].hosts
    with txndb.connect(host=host, port=port, dbname="postgres", options="-c lock_timeout=3s") as conn:
        query = "SELECT current_database(), current_setting('lock_timeout')"
        assert conn.execute(query).fetchall() == [("postgres", "3s")]


def test_keywords_override_the_target():
    target, _ = read_arguments(
        "txndb://a:1/x?sslmode=disable", port=2, dbname="y", sslmode="require", host=None
    )
    assert (target.hosts, target.database, target.tls.sslmode) == ((("a", 2),), "y", "require")
    assert read_arguments(None, host=["a", "b"])[0].hosts == (("a", 7432), ("b", 7432))
    assert not read_arguments(None, dbname="y")[0].embedded
    assert read_arguments(":memory:", dbname="y")[0].database == "y"


def test_keywords_that_cannot_take_effect_are_refused():
    with pytest.raises(TypeError, match="hots"):
        txndb.connect(hots="a")
    for arguments in ({"host": "a"}, {"database": "a", "dbname": "b"}):
        with pytest.raises(txndb.InterfaceError):
            txndb.connect(":memory:", **arguments)
