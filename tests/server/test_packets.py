"""Tests of encoding and decoding the packets, handshakes and errors that nodes exchange, including corrupt input."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from txndb.cluster.wire.envelopes import from_wire, to_wire
from txndb.cluster.wire.packets import PACKET_HEADER, PacketReader, encode_packet
from txndb.exceptions import CorruptionError, ProtocolError, RetryError, SqlError
from txndb.server.peers.handshake import decode_hello, decode_welcome

pytestmark = pytest.mark.slow


@given(st.lists(st.lists(st.binary(max_size=40), min_size=1, max_size=5), max_size=6), st.integers(1, 60))
def test_packet_decoding_does_not_depend_on_chunk_boundaries(packets: list[list[bytes]], piece: int) -> None:
    stream = b"".join(encode_packet(frames) for frames in packets)
    reader, decoded = PacketReader(), list[bytes]()
    for begin in range(0, len(stream), piece):
        decoded += reader.feed(stream[begin : begin + piece])
    assert decoded == [frame for frames in packets for frame in frames]
    assert reader.rest() == b""


@given(st.lists(st.binary(max_size=64), max_size=8))
def test_packet_reader_given_random_bytes_raises_a_protocol_error_or_waits_for_more_input(
    pieces: list[bytes],
) -> None:
    reader = PacketReader(bytes_max=1024)
    for piece in pieces:
        try:
            reader.feed(piece)
        except ProtocolError:
            return
    assert len(reader.rest()) <= 1024 + PACKET_HEADER.size


@given(st.binary(min_size=1, max_size=60), st.data())
def test_packet_checksum_detects_a_flipped_bit(frame: bytes, data: st.DataObject) -> None:
    packet = bytearray(encode_packet([frame]))
    bit = data.draw(st.integers(32, 8 * len(packet) - 1))
    packet[bit // 8] ^= 1 << bit % 8
    with pytest.raises(ProtocolError):
        PacketReader().feed(bytes(packet))


@given(st.binary(max_size=40))
def test_malformed_handshake_raises_only_protocol_error(frame: bytes) -> None:
    for decode in (decode_hello, decode_welcome):
        try:
            decode(frame)
        except ProtocolError as e:
            assert "malformed" in e.message


@pytest.mark.quick
def test_errors_sent_between_nodes_keep_their_class_and_fields() -> None:
    for error in (
        RetryError("a", detail="b", hint="c"),
        CorruptionError("x"),
        SqlError("22012", "division by zero"),
    ):
        back = from_wire(to_wire(error))
        assert (type(back), back.code, back.message, back.detail, back.hint) == (
            type(error),
            error.code,
            error.message,
            error.detail,
            error.hint,
        )
    assert from_wire(b"\xc1").code == "XX000"
