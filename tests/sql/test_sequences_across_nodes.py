"""Tests of sequences on a three-node cluster with unordered sequences, where each node caches its own block of values.

setval(), RESTART and other forms of ALTER SEQUENCE must invalidate the cached values on every node.
"""

from __future__ import annotations

import msgspec
import pytest

from tests.support.sql.two_sessions import clients
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.executor.sequences.cache import Counter
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

NEXT = "SELECT nextval('s')"


@pytest.fixture(scope="module")
def world():
    with SimulatedCluster(settings={"txndb.ordered_sequences": "off"}) as made:
        yield made


@pytest.fixture
def trio(world):
    with clients(world, 1, 2, 3) as made:
        made[0].prepare("DROP SEQUENCE IF EXISTS s", "CREATE SEQUENCE s")
        assert [client(NEXT) for client in made] == [[1], [65], [129]]
        yield made


@pytest.mark.parametrize("change", ["SELECT setval('s', 5000, false)", "ALTER SEQUENCE s RESTART 5000"])
def test_setval_and_restart_discard_the_cached_values_on_every_node(trio, change) -> None:
    trio[0].prepare(change)
    for client in reversed(trio):
        client.prepare()
    assert [client(NEXT) for client in reversed(trio)] == [[5000], [5064], [5128]]


def test_setval_waits_for_the_sequence_lease_of_an_unreachable_node_to_expire(world, trio) -> None:
    world.pause(3)
    trio[0].prepare("SELECT setval('s', 5000)")
    world.resume(3)
    assert trio[2]("SET lock_timeout = 0", NEXT) == [5001]


def test_cached_sequence_values_are_not_skipped_after_their_lease_expires(world, trio) -> None:
    world.wait(5)
    assert [client(NEXT) for client in trio] == [[2], [66], [130]]


@pytest.mark.quick
def test_every_node_reports_the_last_sequence_value_that_any_node_used(trio) -> None:
    for client in trio:
        assert client("SELECT last_value FROM s") == client("SELECT last_value FROM pg_sequences") == [129]


@pytest.mark.quick
def test_alter_sequence_increment_continues_from_the_last_value_that_any_node_used(trio) -> None:
    trio[0].prepare("ALTER SEQUENCE s INCREMENT 10")
    assert trio[1](NEXT) == [139]


def test_one_node_does_not_take_all_values_of_a_short_sequence(trio) -> None:
    trio[0].prepare("ALTER SEQUENCE s MAXVALUE 20 RESTART")
    assert sorted(client(NEXT)[0] for client in trio * 6) == list(range(1, 19))


@pytest.mark.quick
@pytest.mark.parametrize("stored", [0, 64, [3, 1, True], [5, 0, False]])
def test_sequence_counters_stored_by_earlier_versions_are_decoded_correctly(stored) -> None:
    sequence = SequenceDesc(1, 1, 1, "s", start=10, increment=2)
    taken, shift = (stored, 0) if isinstance(stored, int) else stored[:2]
    data = msgspec.msgpack.encode(stored)
    counter = Counter.decode(sequence, data, lambda: [1, 2])
    assert counter.next_values(sequence, 1)[0] == 10 + shift + 2 * taken
    assert counter.holders == (1, 2)
    assert Counter.decode(sequence, counter.encode(), list) == counter


@pytest.mark.parametrize("change", ["INCREMENT -1", "MAXVALUE 129 CYCLE"])
def test_rolled_back_alter_sequence_does_not_cause_duplicate_values(trio, change) -> None:
    a = trio[0]
    a.prepare("BEGIN", f"ALTER SEQUENCE s {change}")
    assert a(NEXT) == "0A000"
    assert a("ROLLBACK", NEXT) == [130]
