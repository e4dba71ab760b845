"""Reading consecutive DataRow messages in one loop gives the same result as decoding each message alone."""

import random

from txndb.pgwire import backend
from txndb.pgwire.framing import Framer, Malformed, message, pack_i16, pack_i32


def random_message(rng):
    if rng.random() < 0.1:
        return message(b"C", b"SELECT 1\0")
    sizes = rng.choices((-1, 0, 1, 5, 300), k=rng.randrange(5))
    values = b"".join(pack_i32(size) + rng.randbytes(max(size, 0)) for size in sizes)
    return message(b"D", pack_i16(len(sizes)) + values)


def comparable(messages):
    items = []
    for item in messages:
        if isinstance(item, backend.DataRows):
            items += [backend.DataRow(list(row)) for row in item.rows]
        else:
            items.append((item.error.message, item.fatal) if isinstance(item, Malformed) else item)
    return items


def test_rows_equal_those_of_the_plain_decoder_for_split_and_damaged_streams():
    for seed in range(1000):
        rng = random.Random(seed)
        stream = bytearray(b"".join(random_message(rng) for _ in range(8)))
        for _ in range(rng.choice((0, 1, 20))):
            stream[rng.randrange(len(stream))] = rng.choice((0, 1, 68, 254, 255))
        parser = backend.BackendParser(joins_rows=True)
        plain = Framer(backend._DECODERS, backend._LENGTH_LIMITS)
        if seed % 3 == 0:
            parser.limit_messages(100)
            plain.trust_peer(dict.fromkeys(backend._DECODERS, 100))
        while chunk := bytes(stream[: rng.choice((1, 7, 50, 5000))]):
            del stream[: len(chunk)]
            assert comparable(parser.feed(chunk)) == comparable(plain.feed(chunk)), seed
