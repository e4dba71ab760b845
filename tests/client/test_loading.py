"""Converting a result by columns gives the same rows as converting each value alone."""

import pickle
import random
from uuid import UUID

import pytest

from txndb import DataError
from txndb.client.loading import load_rows, loader

TEXTS = {
    16: [b"t", b"f"],
    20: [b"9223372036854775807", b"-9223372036854775808"],
    700: [b"-0", b"3", b"1e+20"],
    23: [b"0", b"-17"],
    25: [b"", "größe".encode()],
    701: [b"NaN", b"1e-07"],
    1042: [b"a", b"a\0b"],
    1043: [b"a" * 40, "größe".encode()],
    1082: [b"2020-02-03"],
    1184: [b"2020-02-03 04:05:06.7+02"],
    1700: [b"1.50", b"NaN"],
    3802: [b"null", b"[1]"],
}


@pytest.mark.slow
def test_rows_equal_those_converted_value_by_value():
    for seed in range(200):
        rng = random.Random(seed)
        oids = rng.choices(list(TEXTS), k=rng.randrange(5))
        choices = [TEXTS[oid] + [None] * rng.randrange(2) for oid in oids]
        rows = [list(map(rng.choice, choices)) for _ in range(rng.choice((0, 1, 20, 300)))]
        expected = [
            tuple(None if raw is None else loader(oid)(raw) for oid, raw in zip(oids, row, strict=True))
            for row in rows
        ]
        assert repr(load_rows(list(map(loader, oids)), rows)) == repr(expected), seed


def test_value_out_of_range_is_named_in_a_long_result():
    with pytest.raises(DataError, match='date "infinity"'):
        load_rows([loader(1082)], [[b"2020-02-03"]] * 50 + [[b"infinity"]])


@pytest.mark.parametrize(("oid", "items"), [(1009, ["a", "é", "NULLS", "NULL"]), (1007, ["1", "-2", "NULL"])])
def test_arrays_without_quotes_equal_those_with_explicit_bounds(oid, items):
    rng = random.Random(1)
    for _ in range(50):
        text = "{" + ",".join(rng.choices(items, k=rng.randrange(4))) + "}"
        assert loader(oid)(text.encode()) == loader(oid)(f"[0:3]={text}".encode())


def test_uuid_equals_one_from_the_constructor():
    text = "00eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
    assert pickle.dumps(loader(2950)(text.encode())) == pickle.dumps(UUID(text))
