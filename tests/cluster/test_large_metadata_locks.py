"""The cost of a metadata lock on many relations."""

from unittest.mock import Mock

import pytest

from tests.support.sql.two_sessions import clients
from txndb.cluster.catalogleases import announced
from txndb.testing.world import SimulatedCluster

TABLES = [f"t{number}" for number in range(12)]


@pytest.fixture
def pair():
    with SimulatedCluster() as world, clients(world, 1, 2) as made:
        made[0].prepare(";".join(f"CREATE TABLE {table} (id serial PRIMARY KEY)" for table in TABLES))
        yield made


@pytest.mark.slow
def test_truncate_locks_all_its_sequences_with_one_request(pair, monkeypatch):
    owner, other = pair
    requests = set()
    on_announcement = announced.AnnouncedLocks.on_announcement

    def record(locks, announcement):
        if announcement.wanted:
            requests.add(tuple(announcement.wanted))
        return on_announcement(locks, announcement)

    monkeypatch.setattr(announced.AnnouncedLocks, "on_announcement", record)
    draw = f"SELECT nextval('{TABLES[-1]}_id_seq')"
    other.prepare("SET default_transaction_isolation = 'read committed'", draw)
    owner.prepare("BEGIN ISOLATION LEVEL READ COMMITTED", f"TRUNCATE {', '.join(TABLES)} RESTART IDENTITY")
    assert len(requests) == 1
    assert other(draw) == "55P03"
    owner.prepare("COMMIT")
    assert other(draw) == [1]


def test_each_node_parses_a_key_of_a_growing_lock_only_once(pair, monkeypatch):
    parse = Mock(wraps=announced.locked_relations)
    monkeypatch.setattr(announced, "locked_relations", parse)
    pair[0].prepare("BEGIN", *(f"ALTER TABLE {table} ADD CHECK (id > 0)" for table in TABLES))
    keys = [key for call in parse.call_args_list for key in call.args[0]]
    assert 0 < len(keys) <= 3 * len(set(keys))
