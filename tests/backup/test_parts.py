"""Tests of how a backup divides its data into parts, and of what a checkpoint leaves of them."""

import asyncio
from random import Random

import msgspec
import pytest

from txndb.encoding.locations import IndexLocation
from txndb.sql.backup.backup import BackupCheckpoint
from txndb.sql.backup.parts import Backlog, Position, divide
from txndb.sql.session.shared.cluster import RangeShape

INDEXES = [IndexLocation(5, 1), IndexLocation(6, 1, 4, 3), IndexLocation(7, 1, 4, 3), IndexLocation(8, 2)]
KEYS = [(index, start + bytes([n])) for index in INDEXES for start, _ in index.spans for n in range(6)]


def divided(cuts, look_ups):
    """Return the parts of `INDEXES` in a cluster whose ranges end at `cuts`."""
    ends = [*sorted(cuts), b"\xff"]
    shapes = [RangeShape(n, [b"", *ends][n], end, n % 3, ()) for n, end in enumerate(ends)]

    async def ranges(start, end):
        found = [shape for shape in shapes if shape.start < end and start < shape.end]
        look_ups.extend(shape.range_id for shape in found)
        return found

    return asyncio.run(divide(INDEXES, ranges))


@pytest.mark.slow
def test_every_key_is_copied_once_although_ranges_change_between_runs():
    rng = Random(1)
    for _ in range(50):
        checkpoint, copied = BackupCheckpoint([], Position()), []
        while True:
            look_ups = []
            parts = divided({key for _, key in rng.sample(KEYS, rng.randrange(12))}, look_ups)
            assert len(look_ups) == len(set(look_ups))
            backlog = Backlog(parts, checkpoint.position, checkpoint.gaps)
            if not backlog.parts:
                break
            for _ in range(min(len(backlog.parts), rng.randrange(1, 6))):
                part = rng.choice(backlog.parts)
                index, start = part.position.index, part.position.key
                left = [key for one, key in KEYS if one == index and start <= key < part.end]
                reached = rng.choice([*left[1:], part.end])
                copied += [(index, key) for key in left if key < reached]
                backlog.advance(part, Position(index, reached))
            checkpoint = BackupCheckpoint([], backlog.position, backlog.gaps())
        assert sorted(copied) == KEYS
        assert backlog.done_count == len(parts)


def test_checkpoint_without_gaps_has_the_format_of_earlier_releases():
    index, key = KEYS[8]
    stored = msgspec.msgpack.encode({"files": [], "position": {"index": index, "key": key, "first_at": 7}})
    checkpoint = msgspec.msgpack.decode(stored, type=BackupCheckpoint)
    assert msgspec.msgpack.encode(checkpoint) == stored
    backlog = Backlog(divided([], []), checkpoint.position, checkpoint.gaps)
    assert backlog.open_part is backlog.parts[0]
    assert (backlog.open_part.position, backlog.gaps()) == (Position(index, key, 7), [])
