"""Tests of encoding and parsing PostgreSQL protocol messages.

Parsing must not depend on how the bytes are split into chunks. Invalid input yields a `Malformed` message.
"""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from txndb.exceptions import PLAN_CHANGED, SqlError, sql_error
from txndb.pgwire import backend, frontend
from txndb.pgwire.framing import Malformed
from txndb.resources.limits import STATEMENT_BYTES_MAX
from txndb.server.pg.startup import error_response

STARTUP = frontend.startup({"user": "root", "database": "d"})
TEXT = st.text(st.characters(exclude_characters="\0", codec="utf-8"), max_size=20)
FORMATS = st.lists(st.sampled_from((0, 1)), max_size=3).map(tuple)
VALUES = st.lists(st.none() | st.binary(max_size=300), max_size=4)

FRONTEND: list[tuple[bytes, object]] = [
    (frontend.query("SELECT 1"), frontend.Query("SELECT 1")),
    (frontend.parse("s", "SELECT $1", (20, 0)), frontend.Parse("s", "SELECT $1", (20, 0))),
    (
        frontend.bind("p", "s", [b"1", None, b""], (1,), (0, 1)),
        frontend.Bind("p", "s", (1,), [b"1", None, b""], (0, 1)),
    ),
    (frontend.describe("S", "s"), frontend.Describe("S", "s")),
    (frontend.execute("p", 7), frontend.Execute("p", 7)),
    (frontend.close("P", "p"), frontend.Close("P", "p")),
    (frontend.SYNC, frontend.Sync()),
    (frontend.FLUSH, frontend.Flush()),
    (backend.copy_lines([b"x\0y"]), frontend.CopyData(b"x\0y")),
    (frontend.copy_data(b"x\0y"), frontend.CopyData(b"x\0y")),
    (frontend.COPY_DONE, frontend.CopyDone()),
    (frontend.copy_fail("no"), frontend.CopyFail("no")),
    (frontend.password(b"secret\0"), frontend.Password(b"secret\0")),
    (frontend.TERMINATE, frontend.Terminate()),
]


def parser_after_startup() -> frontend.FrontendParser:
    parser = frontend.FrontendParser()
    assert parser.feed(STARTUP) == [frontend.Startup(3, 0, {"user": "root", "database": "d"})]
    parser.trust_peer()
    return parser


@pytest.mark.parametrize(("raw", "value"), FRONTEND, ids=[type(value).__name__ for _, value in FRONTEND])
def test_frontend_messages_round_trip(raw: bytes, value: object) -> None:
    assert parser_after_startup().feed(raw) == [value]


@pytest.mark.slow
@given(st.lists(st.integers(1, 40), min_size=1))
def test_parsing_does_not_depend_on_chunk_boundaries(sizes: list[int]) -> None:
    stream = STARTUP + b"".join(raw for raw, _ in FRONTEND) * 2
    parser = frontend.FrontendParser()
    decoded: list[Any] = []
    at = index = 0
    while at < len(stream):
        size = sizes[index % len(sizes)]
        decoded += parser.feed(stream[at : at + size])
        at, index = at + size, index + 1
    assert decoded[1:] == [value for _, value in FRONTEND] * 2
    assert parser.buffered_bytes == 0


@pytest.mark.slow
@given(TEXT, TEXT, FORMATS, VALUES, FORMATS)
def test_random_bind_messages_round_trip(
    portal: str, name: str, formats: tuple[int, ...], values: list[bytes | None], results: tuple[int, ...]
) -> None:
    raw = frontend.bind(portal, name, values, formats, results)
    assert parser_after_startup().feed(raw) == [frontend.Bind(portal, name, formats, values, results)]


@given(st.binary(max_size=200))
def test_malformed_input_before_the_startup_message_is_a_fatal_protocol_error(data: bytes) -> None:
    for message in frontend.FrontendParser().feed(data):
        assert not isinstance(message, Malformed) or message.fatal


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(b"QPBDECSHdcfFXp"), st.binary(max_size=60)), max_size=8))
def test_frontend_parser_returns_one_result_for_each_message_with_random_contents(
    messages: list[tuple[int, bytes]],
) -> None:
    parser = parser_after_startup()
    stream = b"".join(bytes([kind]) + (len(body) + 4).to_bytes(4, "big") + body for kind, body in messages)
    decoded = parser.feed(stream)
    if not any(isinstance(message, Malformed) and message.fatal for message in decoded):
        assert len(decoded) == len(messages)
        assert parser.buffered_bytes == 0


@given(st.binary(max_size=400))
def test_backend_parser_does_not_raise_on_random_bytes(data: bytes) -> None:
    for message in backend.BackendParser().feed(data):
        assert isinstance(message, Malformed | backend.BackendMessage)


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(b"RKCGHWdcDENAtSZTv123nIs"), st.binary(max_size=60)), max_size=8))
def test_backend_parser_returns_one_result_for_each_message_with_random_contents(
    messages: list[tuple[int, bytes]],
) -> None:
    stream = b"".join(bytes([kind]) + (len(body) + 4).to_bytes(4, "big") + body for kind, body in messages)
    assert len(backend.BackendParser().feed(stream)) == len(messages)


@pytest.mark.slow
@given(st.lists(st.none() | st.binary(max_size=9), max_size=12), st.integers(1, 99))
def test_merging_copy_data_messages_preserves_bytes_and_order(bodies: list[bytes | None], size: int) -> None:
    stream = b"".join(b"c\0\0\0\4" if b is None else b"d" + struct.pack("!I", len(b) + 4) + b for b in bodies)
    stream += b"d\0\0\0\3"
    parser = frontend.FrontendParser()
    parser.feed(STARTUP)
    parser.join_copy_data()
    *decoded, last = [
        one for at in range(0, len(stream), size) for one in parser.feed(stream[at : at + size])
    ]
    flat = [x for one in decoded for x in (one.data if isinstance(one, frontend.CopyData) else [None])]
    assert flat == [x for body in bodies for x in ([None] if body is None else body)]
    assert isinstance(last, Malformed)
    if size >= len(stream) and None not in bodies:
        assert len(decoded) <= 1


def test_invalid_message_length_is_fatal_and_stops_parsing() -> None:
    parser = parser_after_startup()
    decoded = parser.feed(frontend.SYNC + b"Q\0\0\0\3")
    assert decoded[0] == frontend.Sync()
    assert isinstance(decoded[1], Malformed)
    assert decoded[1].fatal
    assert parser.feed(frontend.SYNC) == []


def test_large_message_is_rejected_before_authentication() -> None:
    parser = frontend.FrontendParser()
    parser.feed(STARTUP)
    (refused,) = parser.feed(b"p" + (frontend.PASSWORD_BYTES_MAX + 1).to_bytes(4, "big"))
    assert isinstance(refused, Malformed)
    assert refused.error.code == "54000"


@pytest.mark.slow
def test_oversized_message_is_reported_only_after_its_last_byte() -> None:
    parser = parser_after_startup()
    message = frontend.query(" " * STATEMENT_BYTES_MAX * 2)
    assert parser.feed(frontend.SYNC + message[:100]) == [frontend.Sync()]
    assert parser.feed(message[100:-1]) == []
    refused, following = parser.feed(message[-1:] + frontend.SYNC)
    assert isinstance(refused, Malformed)
    assert (refused.error.code, refused.fatal, following) == ("54000", False, frontend.Sync())


def test_bind_message_with_fewer_parameters_than_it_declares_is_a_non_fatal_error() -> None:
    body = b"\0\0" + b"\0\0" + b"\xff\xff"
    (refused,) = parser_after_startup().feed(b"B" + (len(body) + 4).to_bytes(4, "big") + body)
    assert isinstance(refused, Malformed)
    assert not refused.fatal


def test_invalid_utf8_is_a_non_fatal_error() -> None:
    decoded = parser_after_startup().feed(b"Q\0\0\0\6\xff\0" + frontend.SYNC)
    assert isinstance(decoded[0], Malformed)
    assert isinstance(decoded[0].error, SqlError)
    assert (decoded[0].error.code, decoded[0].fatal, decoded[0].kind) == ("22021", False, "Q")
    assert decoded[1] == frontend.Sync()


def test_ssl_gssenc_startup_and_cancel_requests_are_parsed() -> None:
    parser = frontend.FrontendParser()
    assert parser.feed(frontend.ssl_request()) == [frontend.SSLRequest()]
    assert parser.feed(struct.pack("!II", 8, frontend.GSSENC_CODE)) == [frontend.GSSENCRequest()]
    assert parser.feed(STARTUP + frontend.SYNC)[1:] == [frontend.Sync()]
    assert frontend.FrontendParser().feed(frontend.cancel_request(7, 0xFFFFFFFF)) == [
        frontend.CancelRequest(7, 0xFFFFFFFF)
    ]


def test_an_unknown_protocol_version_is_refused() -> None:
    (refused,) = frontend.FrontendParser().feed(struct.pack("!II", 8, 2 << 16))
    assert isinstance(refused, Malformed)
    assert "2.0" in refused.error.message


@pytest.mark.slow
@given(st.lists(st.tuples(*[st.none() | st.binary(max_size=600)] * 3), max_size=5))
def test_data_rows_round_trip(rows: list[tuple[bytes | None, ...]]) -> None:
    encode = backend.row_encoder([bytes] * 3)
    assert backend.BackendParser().feed(encode(rows)) == [backend.DataRow(list(row)) for row in rows]


@pytest.mark.parametrize("count", [0, 1, 64, 65, 300])
def test_data_rows_round_trip_with_any_number_of_columns(count: int) -> None:
    row = [index if index % 3 else None for index in range(count)]
    encode = backend.row_encoder([lambda value: b"%d" % value] * count)
    want = backend.DataRow([None if value is None else b"%d" % value for value in row])
    assert backend.BackendParser().feed(encode([row, row])) == [want, want]


def test_backend_messages_round_trip() -> None:
    column = backend.Column("a", 1, 2, 23, 4, -1, 1)
    stream = [
        (backend.AUTHENTICATION_OK, backend.Authentication(0, b"")),
        (backend.parameter_status("TimeZone", "UTC"), backend.ParameterStatus("TimeZone", "UTC")),
        (backend.backend_key_data(1, 0xFFFFFFFF), backend.BackendKeyData(1, 0xFFFFFFFF)),
        (backend.row_description([column]), backend.RowDescription((column,))),
        (backend.parameter_description([20, 25]), backend.ParameterDescription((20, 25))),
        (backend.command_complete("SELECT 1"), backend.CommandComplete("SELECT 1")),
        (backend.copy_in_response(2), backend.CopyResponse("G", False, (0, 0))),
        (backend.copy_out_response(1, True), backend.CopyResponse("H", True, (1,))),
        (backend.response(b"E", (("S", "ERROR"), ("D", ""))), backend.ErrorResponse({"S": "ERROR"})),
        (backend.negotiate_protocol_version(0, ["_pq_.x"]), backend.Negotiate(0, ("_pq_.x",))),
        (backend.PARSE_COMPLETE, backend.Done("1")),
        (backend.READY["T"], backend.ReadyForQuery("T")),
    ]
    assert backend.BackendParser().feed(b"".join(raw for raw, _ in stream)) == [value for _, value in stream]


def test_query_with_a_nul_character_is_rejected() -> None:
    with pytest.raises(SqlError):
        frontend.query("SELECT '\0'")


def test_stale_plan_error_tells_drivers_to_prepare_again() -> None:
    """The error for an outdated prepared statement has `RevalidateCachedQuery` in its routine field, as in PostgreSQL.

    Drivers look for that value to decide to prepare the statement again. Without it, they pass the error to the
    application.
    """
    assert b"\0RRevalidateCachedQuery\0" in error_response(sql_error("0A000", PLAN_CHANGED))
    assert b"\0R" not in error_response(sql_error("0A000", "something else"))


def test_execution_with_any_damaged_byte_is_parsed_alike_in_one_piece_and_in_two() -> None:
    bind = frontend.bind("", "name", [b"12", None])
    rest = frontend.describe("P", "") + frontend.execute("") + frontend.SYNC

    def parsed(*pieces: bytes) -> list[str]:
        parser = frontend.FrontendParser()
        parser.feed(frontend.startup({"user": "root"}))
        return [repr(message) for piece in pieces for message in parser.feed(piece)]

    for position in range(len(bind)):
        for byte in (b"\0", b"\1", b"B", b"\xff"):
            damaged = bind[:position] + byte + bind[position + 1 :]
            assert parsed(damaged + rest) == parsed(damaged, rest)


@pytest.mark.parametrize("count", [32_768, 65_535])
def test_bind_may_have_a_format_code_for_each_of_the_most_parameters(count: int) -> None:
    formats = (1,) * count
    values = [None] * count
    parsed = parser_after_startup().feed(frontend.bind("", "", values, formats, ()))
    assert parsed == [frontend.Bind("", "", formats, values, ())]
