"""`txndb demo --standby` loses a site of real processes, and promotes its standby."""

import json

import pytest
from click.testing import CliRunner

from txndb.shell.cli import main


@pytest.mark.slow
@pytest.mark.process
def test_promoted_standby_has_the_total_and_all_transfers_through_its_time():
    done = CliRunner().invoke(main, ["demo", "--standby", "--nodes", "1", "--seconds", "1", "--json"])
    assert done.exit_code == 0, done.output
    result = json.loads(done.output)
    assert result["ok"] and result["transfers"] and result["standby_reads"]
    assert (result["total_after"], result["missing_transfers"], result["inspect_problems"]) == (100_000, 0, 0)


def test_first_cluster_cannot_be_spared():
    done = CliRunner().invoke(main, ["demo", "--standby", "--no-kill"])
    assert done.exit_code == 2 and "omit --no-kill" in done.output
