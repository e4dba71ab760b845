"""Tests of the zones, cluster settings and schedules in a backup."""

import zlib

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one
from tests.support.backup.databases import other as other
from tests.support.backup.jobs import KEY

SCHEDULES = (
    "SELECT label, schedule_status, recurrence, retention, owner, command FROM txndb_internal.schedules"
)
ZONES = "SELECT table_name, num_replicas, constraints FROM txndb_internal.zones"


def configuration(conn):
    return [rows(conn, sql) for sql in (SCHEDULES, ZONES, "SHOW CLUSTER SETTINGS")]


@pytest.mark.slow
def test_the_option_applies_the_configuration_as_of_the_restored_time(one, other, tmp_path):
    one.execute(f"BACKUP INTO '{tmp_path}/b'")
    for sql in (
        "CREATE TABLE t (k int)",
        "ALTER TABLE t CONFIGURE ZONE USING num_replicas = 7",
        "ALTER RANGE default CONFIGURE ZONE USING num_replicas = 5",
        "SET CLUSTER SETTING rebalance = off",
        f"CREATE SCHEDULE s FOR BACKUP INTO '{tmp_path}/s' RECURRING '@yearly'",
        "PAUSE SCHEDULE s",
    ):
        one.execute(sql)
    then, expected, default = now(one), configuration(one), configuration(other)
    for sql in (
        "DROP SCHEDULE s",
        "RESET CLUSTER SETTING rebalance",
        f"BACKUP INTO LATEST IN '{tmp_path}/b'",
    ):
        one.execute(sql)
    other.execute(f"RESTORE FROM '{tmp_path}/b' {then}")
    assert configuration(other) == [default[0], [*default[1], ("t", 7, "[]")], default[2]]
    other.execute("DROP TABLE t")
    other.execute(f"RESTORE FROM '{tmp_path}/b' {then} WITH cluster_configuration")
    assert configuration(other) == expected
    one.execute("DROP TABLE t")
    one.execute(f"RESTORE TABLE t {then}")
    assert rows(one, ZONES) == expected[1]


@pytest.mark.slow
def test_a_backup_holds_no_key_of_a_schedule(one, other, tmp_path):
    for label, key in (("same", KEY), ("different", f"encryption_key = '{'7' * 64}'")):
        one.execute(
            f"CREATE SCHEDULE {label} FOR BACKUP INTO '{tmp_path}/{label}' WITH {key} RECURRING '@yearly'"
        )
    one.execute(f"BACKUP INTO '{tmp_path}/plain'")
    data = b"".join(zlib.decompress(path.read_bytes()) for path in tmp_path.glob("plain/*/*.data"))
    assert b"@yearly" in data and b"derivation" not in data and b"7" * 64 not in data
    one.execute(f"BACKUP INTO '{tmp_path}/b' WITH {KEY}")
    for _ in range(2):
        other.execute(f"RESTORE FROM '{tmp_path}/b' WITH cluster_configuration, {KEY}")
        assert rows(other, SCHEDULES) == rows(one, SCHEDULES)[:1]
    assert 'schedule "different" is not restored' in "".join(map(str, other.notices))


def test_the_option_needs_a_whole_cluster(one, tmp_path):
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    assert code(one, f"RESTORE FROM '{tmp_path}' WITH cluster_configuration") == "55000"
    assert code(one, f"RESTORE DATABASE defaultdb FROM '{tmp_path}' WITH cluster_configuration") == "42601"
