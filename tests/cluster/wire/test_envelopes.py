"""Checksums on RPCs and Raft snapshot streams detect corrupted, missing and reordered messages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cluster.store_world import StoreWorld, alone
from txndb.cluster.replicas import snapshots
from txndb.cluster.replicas.snapshots import IncomingSnapshot, OutgoingSnapshot
from txndb.cluster.wire.envelopes import (
    Chain,
    decode_answer,
    decode_call,
    encode_answer,
    encode_call,
    encode_error,
    from_wire,
    to_wire,
)
from txndb.exceptions import DamagedError, RetryError, TxndbError
from txndb.primitives.ids import RangeId
from txndb.ranges import keys
from txndb.sim.broken import without
from txndb.sim.machine.network import damaged
from txndb.storage.engine import WriteBatch

CALL = encode_call("join", b"\x00payload")
ANSWER = encode_answer(b"payload")
ERROR = encode_error(RetryError("lost", detail="why"))
MESSAGES: list[tuple[Callable[[bytes], object], bytes]] = [
    (decode_call, CALL),
    (decode_answer, ANSWER),
    (decode_answer, ERROR),
]
each_message = pytest.mark.parametrize(("decode", "sealed"), MESSAGES, ids=["call", "answer", "error"])


def flips(data: bytes) -> Iterator[bytes]:
    """Generate one copy of the data for each bit, with that bit flipped."""
    for bit in range(8 * len(data)):
        changed = bytearray(data)
        changed[bit >> 3] ^= 1 << (bit & 7)
        yield bytes(changed)


def test_rpc_requests_replies_and_errors_survive_encoding_and_decoding() -> None:
    call = decode_call(CALL)
    assert (call.method, call.payload) == ("join", b"\x00payload")
    assert decode_answer(ANSWER) == b"payload"
    assert decode_answer(encode_answer(b"")) == b""
    with pytest.raises(RetryError, match="lost") as error:
        decode_answer(ERROR)
    assert error.value.detail == "why"


@each_message
def test_every_bit_flip_and_truncation_is_detected(decode: Callable[[bytes], object], sealed: bytes) -> None:
    for changed in [*flips(sealed), *(sealed[:size] for size in range(len(sealed)))]:
        with pytest.raises(DamagedError):
            decode(changed)


@each_message
@pytest.mark.parametrize("seed", range(20))
def test_random_network_corruption_is_detected(
    decode: Callable[[bytes], object], sealed: bytes, seed: int
) -> None:
    rng = Random(seed)
    for _ in range(20):
        with pytest.raises(DamagedError):
            decode(damaged(rng, sealed))


@given(st.binary(max_size=60), st.booleans())
def test_decoding_arbitrary_bytes_raises_only_txndb_errors(data: bytes, has_checksum: bool) -> None:
    """Decoding random bytes raises only `TxndbError`, even if the bytes have a valid checksum."""
    envelope = Chain().seal(data) if has_checksum else data
    for decode in (decode_call, decode_answer):
        try:
            decode(envelope)
        except TxndbError:
            continue


def test_error_about_a_corrupted_message_keeps_its_type_over_the_wire() -> None:
    """The caller must be able to tell a corrupted request from an unreachable node."""
    assert type(from_wire(to_wire(DamagedError("x")))) is DamagedError


# -- snapshots -------------------------------------------------------------------------------------------------


class SentSnapshot:
    """The encoded header and chunks of a small range's Raft snapshot."""

    def __init__(self, marker: bytes) -> None:
        world = StoreWorld(alone())
        replica = world.store.slots[RangeId(1)].replica
        start, _ = keys.replicated_spans(alone())[-1]
        self.pairs = [(start + marker + b"%d" % i, b"v" * i) for i in range(4)]
        batch = WriteBatch()
        for key, value in self.pairs:
            batch.put(key, value)
        world.engine.write(batch)
        outgoing = OutgoingSnapshot(world.engine, replica, replica.replica_id)

        async def collect() -> list[bytes]:
            return [outgoing.header, *[chunk async for chunk in outgoing.chunks()]]

        self.messages = asyncio.run(collect())
        world.loop.dispose()


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> SentSnapshot:
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 1)  # Send one key per chunk.
    return SentSnapshot(b"a")


def received(messages: list[bytes]) -> IncomingSnapshot:
    """Decode and verify the messages as the receiver of a snapshot does."""
    chain = Chain()
    _, incoming = snapshots.read_header(chain.open(messages[0]))
    for chunk in messages[1:]:
        incoming.take(chain.open(chunk))
    incoming.must_be_whole()
    return incoming


def test_intact_raft_snapshot_is_accepted(sent: SentSnapshot) -> None:
    assert len(sent.messages) >= 2 + len(sent.pairs)
    assert set(sent.pairs) <= set(received(sent.messages).pairs)


def test_bit_flip_in_any_raft_snapshot_message_is_detected(sent: SentSnapshot) -> None:
    for place, message in enumerate(sent.messages):
        for changed in flips(message):
            with pytest.raises(DamagedError):
                received([*sent.messages[:place], changed, *sent.messages[place + 1 :]])


def test_missing_repeated_or_reordered_raft_snapshot_message_is_detected(sent: SentSnapshot) -> None:
    messages = sent.messages
    for place in range(1, len(messages)):
        before, message, after = messages[:place], messages[place], messages[place + 1 :]
        for changed in (
            [*before, *after],
            [*before, message, message, *after],
            [*before, *after[:1], message, *after[1:]] if after else [*before, *messages[1:]],
        ):
            with pytest.raises(DamagedError):
                received(changed)
        with pytest.raises(DamagedError):
            received(before)


def test_a_message_of_another_raft_snapshot_is_refused(sent: SentSnapshot) -> None:
    other = SentSnapshot(b"b")
    assert other.messages[0] == sent.messages[0], "both snapshots must have the same header"
    for place in range(1, len(sent.messages)):
        with pytest.raises(DamagedError):
            received([*sent.messages[:place], other.messages[place], *sent.messages[place + 1 :]])


def test_without_checksums_a_bit_flip_corrupts_the_raft_snapshot(sent: SentSnapshot) -> None:
    chunk = bytearray(sent.messages[-2])
    chunk[-1] ^= 1
    messages = [*sent.messages[:-2], bytes(chunk), sent.messages[-1]]
    with without(["frames-unchecked"]):
        assert received(messages).pairs != received(sent.messages).pairs
