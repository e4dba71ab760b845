"""The gate's stages resume, hide no later stage, and end in time. These tests use stages that only leave a trace."""

import os
import re
import shlex
import shutil
import signal
import subprocess

import pytest

from tests.support.skips import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("setpriv"), reason="it needs util-linux")]

FIRST = "stage first bash -c 'echo ran first'"
LAST = "stage last bash -c 'echo ran last'"
HANGING = "stage middle bash -c 'echo ran middle; test -e ../go || sleep 200 | cat'"


@pytest.fixture
def clone(tmp_path):
    directory = tmp_path / "clone"
    shutil.copytree(ROOT / ".ci", directory / ".ci", ignore=shutil.ignore_patterns("passed"))
    shutil.copy(ROOT / ".gitignore", directory)
    subprocess.run(["git", "init", "--quiet", directory], check=True)
    return directory


def start(clone, *lines):
    script = "\n".join(["set -euo pipefail", "source .ci/stages.sh", *lines, "end_run"])
    environment = os.environ | {"TMPDIR": str(clone.parent)}
    return subprocess.Popen(
        ["bash", "-c", script], cwd=clone, env=environment, stdout=subprocess.PIPE, text=True, process_group=0
    )


def run(clone, *lines):
    """Return the exit status, the stages that ran, and the table's results."""
    with start(clone, *lines) as gate:
        output = gate.stdout.read()
    results = dict(re.findall(r"^(\w+) +\d+:\d\d  (.*)$", output, re.MULTILINE))
    return gate.returncode, re.findall(r"^ran (\w+)$", output, re.MULTILINE), results


def test_failure_hides_no_later_stage_and_is_not_remembered(clone):
    stages = ("stage first bash -c 'echo ran first; exit 3'", LAST)
    assert run(clone, *stages) == (1, ["first", "last"], {"first": "FAILED", "last": "passed"})
    assert run(clone, *stages) == (1, ["first"], {"first": "FAILED", "last": "passed earlier"})


@pytest.mark.parametrize(
    ("kill", "number"),
    [(os.killpg, signal.SIGKILL), (os.kill, signal.SIGKILL), (os.kill, signal.SIGTERM)],
    ids=["group", "script", "termination"],
)
def test_killed_run_goes_on_where_it_stopped(clone, kill, number):
    with start(clone, FIRST, HANGING, LAST) as gate:
        assert "ran middle\n" in gate.stdout
        kill(gate.pid, number)
        assert "ran last" not in gate.stdout.read()  # The output ends only when the stage has ended too.
    assert gate.returncode != 0
    (clone.parent / "go").touch()
    results = {"first": "passed earlier", "middle": "passed", "last": "passed"}
    assert run(clone, FIRST, HANGING, LAST) == (0, ["middle", "last"], results)


def test_pass_counts_only_for_the_same_tree_and_command(clone):
    assert run(clone, FIRST)[1] == ["first"]
    (clone / "ignored.pyc").touch()
    assert run(clone, FIRST)[1] == []
    assert run(clone, f"{FIRST} argument")[1] == ["first"]
    for content in ("new", "changed"):
        (clone / "untracked.py").write_text(content)
        assert run(clone, FIRST)[1] == ["first"]


def test_pass_is_not_remembered_if_the_tree_changed_during_the_stage(clone):
    editing = "stage first bash -c 'echo ran first; touch edited.py'"
    assert run(clone, editing)[1] == ["first"]
    (clone / "edited.py").unlink()
    assert run(clone, editing)[1] == ["first"]


def test_run_ends_if_git_cannot_identify_the_tree(clone):
    subprocess.run(["git", "init", "--quiet", clone / "repository without a commit"], check=True)
    status, ran, _ = run(clone, FIRST)
    assert status != 0 and ran == []


def test_hanging_stage_is_stopped(clone):
    status, _, results = run(clone, "STAGE_S_MAX=1", HANGING, "STAGE_S_MAX=200", LAST)
    assert (status, results) == (1, {"middle": "FAILED: stopped at the time limit", "last": "passed"})


def test_lack_of_time_fails_a_fixed_stage_but_only_skips_the_share(clone):
    share = "stage_if_time_is_left share bash -c 'echo ran share'"
    assert run(clone, "SECONDS=$((75 * 60))", share) == (0, [], {"share": "left out: no time was left"})
    stopped = run(clone, "RUN_S_MAX=$((SECONDS + 2)) STAGE_S_GOAL=0", "stage_if_time_is_left share sleep 200")
    assert stopped[0] == 0 and stopped[2]["share"].startswith("left out: no time was left")
    assert run(clone, "SECONDS=$((88 * 60))", LAST) == (1, [], {"last": "FAILED: no time was left"})
    assert run(clone, "SECONDS=$((64 * 60))", share) == (0, ["share"], {"share": "passed"})


def test_slow_stages_cover_each_module_once(clone):
    (clone / ".ci/stages.sh").write_text(
        "work=$PWD; run_stage() { :; }; stage_if_time_is_left() { :; }; end_run() { :; }; git() { echo 1; }\n"
        'stage() { printf "%s\\n" "$@"; }\n'
    )
    printed = subprocess.check_output([clone / ".ci/run"], text=True)
    all_modules = sorted(ROOT.glob("tests/**/test_*.py"))
    covered = []
    for arguments in map(shlex.split, re.findall(r"^test-slow\nTESTS=(.*)", printed, re.MULTILINE)):
        paths = [ROOT / word for word in arguments if not word.startswith("--ignore=")]
        ignored = [ROOT / word.partition("=")[2] for word in arguments if word.startswith("--ignore=")]
        modules = [module for module in all_modules if any(map(module.is_relative_to, paths))]
        assert all(path.exists() for path in paths)
        covered += [module for module in modules if not any(map(module.is_relative_to, ignored))]
    assert sorted(covered) == all_modules
