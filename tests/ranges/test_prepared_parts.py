"""The parts of a prepared transaction are found in key order, without visiting all of them."""

from random import Random

from tests.support.calls import count_calls
from tests.support.ranges.lock_script import make_txn
from txndb.ranges.pacing import LARGE_PART_BYTES
from txndb.ranges.state.prepared import PreparedAttempt
from txndb.ranges.state.records import UNBOUNDED, CarryingPrepareRecord


def staged():
    return PreparedAttempt(CarryingPrepareRecord(make_txn("load", 1), UNBOUNDED, b"a", []))


def test_searches_equal_those_that_visit_every_part():
    random = Random(1)
    prepared = staged()

    def span():
        low = random.randrange(40)
        return bytes([low]), bytes([low + random.choice([0, 1, 2, 20])])

    for _ in range(1000):
        number = random.randrange(12)
        if number in prepared.parts and random.random() < 0.8:
            prepared.remove(number)
        else:
            size_bytes = LARGE_PART_BYTES if random.random() < 0.1 else 1
            prepared.add(number, [(key, b"") for key in span()], size_bytes)
        parts = sorted(prepared.parts.items(), key=lambda item: item[1].first_key)
        start, end = span()
        meeting = [number for number, part in parts if part.first_key < end and start <= part.last_key]
        assert prepared.part_of(start, end) == next(iter(meeting), None)
        assert prepared.has_large_parts == any(part.size_bytes >= LARGE_PART_BYTES for _, part in parts)
        if parts:
            assert (prepared.lowest_part(), prepared.first_key()) == (parts[0][0], parts[0][1].first_key)


def test_resolving_all_parts_takes_linear_work():
    def calls(count):
        prepared = staged()
        for number in range(count):
            prepared.add(number, [(b"%04d" % number, b"")], 1)

        def resolve():
            while prepared.parts and not prepared.has_large_parts:
                key = prepared.first_key()
                prepared.remove(prepared.part_of(key, key + b"\0"))

        return count_calls(resolve)

    assert calls(200) < 2.1 * calls(100)
