"""The earlier releases of txndb, which tests take from the Git history."""

import subprocess
from pathlib import Path

from tests.support.skips import FIRST_RELEASE, Capability, require

RELEASES = {
    1: FIRST_RELEASE,
    3: "981752a",
    4: "23efe29",
    5: "603c21b",
    6: "c01c7b5",
    7: "8ba707d",
    8: "acdc7a5b",
    9: "4d5801f6",
    10: "a76a5f56",
    11: "a7836d99",
    12: "2ad77b84",
    13: "02d59365",
    14: "ae53ddc7",
    15: "94ab4caa",
    16: "a940255f",
    17: "ca648f28",
    18: "c42c6794",
    19: "228b27da",
    20: "ae3c2990",
    21: "ccaa2a45",
    22: "52b73a52",
    23: "193054b3",
}
"""The Git commit that stands for each earlier release, by that release's cluster version."""
LAST_RELEASE = RELEASES[max(RELEASES)]


def extract(commit: str, directory: Path, *paths: str) -> None:
    """Write some paths of a commit to a directory. Skip the test if the Git history is missing."""
    require(Capability.GIT_HISTORY)
    archive = subprocess.check_output(["git", "archive", commit, *paths], cwd=Path(__file__).parents[2])
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
