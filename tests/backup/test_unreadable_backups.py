"""Backups whose files a store refuses, as it does after a lifecycle rule has archived them."""

import pytest
from click.testing import CliRunner

from tests.support.backup.cloud import cloud  # noqa: F401
from tests.support.backup.databases import code, one, rows  # noqa: F401
from txndb.shell.backup import command

pytestmark = pytest.mark.slow

# ruff: noqa: F811

ADDRESS = "s3://bucket"
SHOW = f"SHOW BACKUPS IN '{ADDRESS}'"
VERIFY = f"{SHOW} WITH check_files"
FULL = f"BACKUP TABLE t INTO '{ADDRESS}'"
INCREMENTAL = f"BACKUP TABLE t INTO LATEST IN '{ADDRESS}'"
RESTORE = f"RESTORE TABLE t FROM LATEST IN '{ADDRESS}' WITH new_table_name = 'copy'"


@pytest.fixture
def names(cloud, one, monkeypatch):
    """Take a full, an incremental and another full backup, and return their names."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    one.execute("CREATE TABLE t AS SELECT 1 AS v")
    return [rows(one, sql)[0][0] for sql in (FULL, INCREMENTAL, FULL)]


def archive(cloud, prefix):
    cloud.refusal = lambda method, name: (
        (403, "InvalidObjectState") if method == "GET" and name and name.startswith(prefix) else None
    )


def unusable(conn, names):
    warnings = " ".join(conn.notices)
    return [name for name in names if f'"{name}" cannot be used' in warnings]


def test_a_refused_manifest_affects_only_its_chain_and_restore_never_takes_an_older_backup(cloud, one, names):
    archive(cloud, f"{names[0]}.manifest")
    for sql in (SHOW, VERIFY):
        assert ([row[0] for row in rows(one, sql)], unusable(one, names)) == (names[1:], names[:2])
    one.execute(RESTORE)
    archive(cloud, f"{names[2]}.manifest")
    assert code(one, RESTORE.replace("copy", "other")) == code(one, VERIFY) == "58030"
    one.execute("UPDATE t SET v = 2; DROP TABLE copy")
    assert (rows(one, INCREMENTAL)[0][1], unusable(one, names)) == ("incremental", names[2:])
    one.execute(RESTORE)
    assert rows(one, "TABLE copy") == [(2,)]


def test_a_store_that_refuses_every_read_or_request_is_an_error(cloud, one, names):
    for refusal in (lambda method, name: method == "GET" and name and (403, ""), lambda *_: (403, "")):
        cloud.refusal = refusal
        assert {code(one, sql) for sql in (SHOW, VERIFY, FULL, INCREMENTAL, RESTORE)} == {"58030"}
    archive(cloud, tuple(names))
    assert (len(rows(one, FULL)), unusable(one, names)) == (1, names)


def test_verification_goes_on_after_a_refused_file_and_reports_every_unusable_backup(cloud, one, names):
    archive(cloud, f"{names[0]}/0")
    result = CliRunner().invoke(command, ["verify", ADDRESS])
    assert result.exit_code == 0 and result.output.count("cannot be used") == 2
    assert "all files are intact" not in result.output
    one.execute(FULL)
    cloud.objects[f"{names[2]}/000000.data"] = b"damaged"
    result = CliRunner().invoke(command, ["verify", ADDRESS])
    assert result.exit_code == 1 and result.output.count("cannot be used") == 3


def test_a_schedule_with_retention_succeeds_beside_a_refused_manifest_and_keeps_it(cloud, one, names):
    archive(cloud, f"{names[0]}.manifest")
    one.execute(
        f"CREATE SCHEDULE s FOR {FULL} RECURRING '@yearly' WITH SCHEDULE OPTIONS retention = '1 millisecond', "
        "first_run = 'now'"
    )
    while (job_id := rows(one, "SHOW SCHEDULES")[0][7]) is None:
        pass
    assert rows(one, f"SHOW JOB WHEN COMPLETE {job_id}")[0][4] == "succeeded"
    assert all(f"{name}.manifest" in cloud.objects for name in names)


@pytest.mark.quick
def test_a_manifest_that_the_file_system_cannot_read_affects_only_its_backup(one, tmp_path):
    names = [rows(one, f"BACKUP INTO '{tmp_path}'")[0][0] for _ in range(2)]
    (tmp_path / f"{names[0]}.manifest").unlink()
    (tmp_path / f"{names[0]}.manifest").mkdir()
    assert (len(rows(one, f"SHOW BACKUPS IN '{tmp_path}'")), unusable(one, names)) == (1, names[:1])
