"""Parsing an arbitrary URL or address either succeeds or raises the documented error, and never any other exception."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.fuzz.budget import budget
from txndb.client.errors import InterfaceError
from txndb.client.target import parse_target
from txndb.cluster.members.addresses import parse_address
from txndb.exceptions import ProtocolError

pytestmark = pytest.mark.fuzz

PIECES = st.sampled_from(
    (
        *"/?@:[]&=,% \0ä\ud800",
        *("txndb://", "postgresql://", "://", "::1", "127.0.0.1", "5432", "%zz", "%00", "-1", "nan", "inf"),
        *("connect_timeout", "sslmode", "require", "99999999"),
    )
)
URLS = st.lists(PIECES | st.text(max_size=4), max_size=12).map("".join)


@pytest.mark.filterwarnings("ignore::txndb.ConnectionWarning")
@budget(300)
@given(URLS)
@example("txndb://h:1/d?connect_timeout=soon")
@example("txndb://h:99999/d")
@example("txndb://h/d?connect_timeout=nan")
@example("txndb://h/d?connect_timeout=-1")
def test_random_url_parses_or_raises_interface_error(text: str) -> None:
    for prefix in ("", "txndb://"):
        try:
            target = parse_target(prefix + text)
        except InterfaceError as error:
            assert str(error)
            continue
        for host, port in target.hosts:
            assert host and 0 < port < 65_536
        assert target.connect_timeout_s is None or target.connect_timeout_s > 0


@budget(300)
@given(URLS)
def test_parsing_random_text_as_host_and_port_succeeds_or_raises_protocol_error(text: str) -> None:
    with contextlib.suppress(ProtocolError):
        host, port = parse_address(text)
        assert host and 0 <= port < 65_536
