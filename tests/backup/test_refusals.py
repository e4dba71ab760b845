"""Statements and jobs on a simulated node whose store refuses some files, or the node's credentials."""

import pytest

from tests.support.backup.jobs import files, outcome, until
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.releases.versions import BINARY_VERSION, PREVIOUS_VERSION
from txndb.sim.machine.bucket import Bucket
from txndb.sql.backup.archive import CredentialsError
from txndb.sql.job_types import job_runner

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t AS SELECT 1 AS v"


@pytest.fixture
def world():
    yield LeaseWorld(started=1, machines=1)
    dispose_worlds()


def expire_credentials_at(patch, suffix):
    """Make writes fail for the files whose names end with `suffix`."""
    write = Bucket.write

    async def write_or_refuse(bucket, name, data):
        if name.endswith(suffix):
            raise CredentialsError(SqlState.IO_ERROR, "ExpiredToken")
        await write(bucket, name, data)

    patch.setattr(Bucket, "write", write_or_refuse)


def test_a_job_with_expired_credentials_is_retried_then_paused_and_resumes_from_its_checkpoint(
    world, monkeypatch
):
    monkeypatch.setattr(job_runner, "PAUSING_RUN", 3)
    with monkeypatch.context() as patch:
        expire_credentials_at(patch, ".manifest")
        ((job_id,),) = world.at(1, TABLE, "BACKUP TABLE t INTO 'b' WITH detached")
        while (job := world.at(1, f"SHOW JOB {job_id}")[0])[4] == "running":
            world.wait(0.5)
    assert (job[4], job[13]) == ("paused", 3) and "paused after: ExpiredToken" in job
    data_files = {name for name in files(world) if name.endswith(".data")}
    world.at(1, f"RESUME JOB {job_id}")
    assert outcome(world, job_id) == ("succeeded", 4)
    assert data_files == {name for name in files(world) if name.endswith(".data")}
    assert world.at(1, "DROP TABLE t", "RESTORE TABLE t FROM 'b'", "TABLE t") == [(1,)]


@pytest.mark.quick
@pytest.mark.parametrize("has_begun", [False, True])
def test_a_scheduled_job_waits_for_credentials_only_if_it_has_begun(world, monkeypatch, has_begun):
    monkeypatch.setattr(job_runner, "PAUSING_RUN", 1)
    monkeypatch.setattr(CredentialsError, "worked_before", has_begun)
    lines = []
    world.node(1).sql.services.statements.log = lines.append
    with monkeypatch.context() as patch:
        expire_credentials_at(patch, "/started")
        world.at(
            1,
            "CREATE SCHEDULE s FOR BACKUP INTO 'b' RECURRING '@yearly' WITH SCHEDULE OPTIONS first_run = 'now'",
        )
        until(world, lambda: any("has failed" in line or "waits for" in line for line in lines))
    assert outcome(world, 2) == (("succeeded", 2) if has_begun else ("failed", 1))


def test_a_backup_of_a_later_cluster_version_is_not_restored(world):
    world.at(1, TABLE, "BACKUP INTO 'b'")
    held = LeaseWorld(started=1, machines=1, seed=2, binary_version=PREVIOUS_VERSION)
    held.hosts[0].shared.buckets.update(world.hosts[0].shared.buckets)
    with pytest.raises(SqlError, match=f"the backup needs cluster version {BINARY_VERSION}"):
        held.at(1, "RESTORE FROM 'b'")


def test_a_cluster_restores_its_own_backup_while_a_raise_of_its_version_is_stuck():
    world = LeaseWorld(binary_version=PREVIOUS_VERSION)
    world.hosts[0].binary_version = BINARY_VERSION
    world.restart(1)
    world.run(world.connect(1).run(lambda _: world.node(1).version.learn(BINARY_VERSION, PREVIOUS_VERSION)))
    world.at(1, "CREATE TABLE t AS SELECT 1 AS k", "BACKUP TABLE t INTO 'b'", "DROP TABLE t")
    assert (world.node(1).promised_version, world.node(1).version_in_use) == (
        BINARY_VERSION,
        PREVIOUS_VERSION,
    )
    assert world.at(1, "RESTORE TABLE t FROM 'b'", "TABLE t") == [(1,)]
    dispose_worlds()
