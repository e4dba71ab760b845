"""Tests of two building blocks of backups: reading MVCC history in pages, and `holds_ids`.

`holds_ids` tells RESTORE which fields of a descriptor contain object ids, which it must replace with new ones.
"""

from random import Random

import msgspec
import pytest

from tests.support.storage.versioned import migrated
from txndb.sql.catalog import descriptors
from txndb.sql.catalog.renumber import holds_ids
from txndb.storage import history, mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine


@pytest.mark.slow
def test_mvcc_history_pages_of_any_size_return_each_version_exactly_once():
    rng = Random(1)
    for _ in range(200):
        keys = [b"a", b"a\0", b"a\0\1", b"ab", b"b"]
        written = [(rng.choice(keys), ts, rng.choice((None, b"", b"\0", b"v"))) for ts in range(1, 90)]
        engine, batch = migrated(MemoryEngine()), WriteBatch()
        for key, ts, value in written:
            mvcc.write_all(batch, [(key, value)], ts)
        engine.write(batch)
        (since, at), whole = sorted(rng.choices(range(95), k=2)), rng.random() < 0.5
        before = {version[0]: version for version in written if version[1] <= since and whole}
        expected = [v for v in written if since < v[1] <= at] + [
            v for v in before.values() if v[2] is not None
        ]
        found, start, first_at = [], b"a", at
        while start:
            period = history.Period(since, whole, first_at)
            page, start, first_at, _ = history.page(engine, start, b"c", at, period, rng.randint(1, 20))
            found += page
        assert found == sorted(expected, key=lambda v: (v[0], -v[1]))


def test_restore_knows_for_every_integer_descriptor_field_whether_it_holds_an_object_id():
    """Fail when a descriptor gains an integer field that `holds_ids` does not recognize and that is not listed here.

    RESTORE gives objects new ids, and uses `holds_ids` to tell from a field's name whether to update it. A field that
    holds an id but is not recognized would keep the old id.
    """
    others = """bucket_count buckets cache columns delete_columns include increment max_value min_value next_position
        reversed_nulls modulus number owner_position position referenced remainder start target typmod where writable
        connection_limit valid_until referenced_by min_rowid job_number revision skip_lsn reference_version
        function_version stemmer_version unaccent_version last_correction as_position closed primary statements"""
    structs = [s for s in vars(descriptors).values() if isinstance(s, type) and issubclass(s, msgspec.Struct)]
    structs.remove(descriptors.SqlType)  # These two are imported there, but no descriptor holds one.
    structs.remove(descriptors.IndexMethod)
    numbers = {name for s in structs for name, type_ in s.__annotations__.items() if "int" in type_}
    assert {name for name in numbers if not holds_ids(name)} == set(others.split())
