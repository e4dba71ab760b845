"""A user can tell which build of txndb they have."""

import json
import re
import shutil
import subprocess

import pytest
from click.testing import CliRunner
from packaging.version import Version

from tests.support.releases import RELEASES
from txndb.releases import build
from txndb.releases.versions import BINARY_VERSION, RELEASE
from txndb.shell.cli import main

COMMIT = "0123456789abcdef0123456789abcdef01234567"


def git(directory, *arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    return subprocess.check_output(["git", *identity, *arguments], cwd=directory, text=True).strip()


@pytest.fixture
def checkout(tmp_path):
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    root = tmp_path / "clone"
    root.mkdir()
    (root / "file").write_text("one")
    git(root, "init", "--quiet")
    git(root, "add", "file")
    git(root, "commit", "--quiet", "--message=First")
    return root


def install(directory, origin):
    record = directory / "txndb-1.dist-info"
    record.mkdir(parents=True)
    (record / "METADATA").write_text("Name: txndb\nVersion: 1\n")
    if origin is not None:
        (record / "direct_url.json").write_text(json.dumps(origin))


def test_version_agrees_with_the_cluster_version():
    assert Version(RELEASE).minor == BINARY_VERSION >= max(RELEASES)
    assert str(Version(RELEASE)) == RELEASE, "the package's metadata would spell it differently"


@pytest.mark.slow
def test_version_option_prints_the_version_and_the_known_commit():
    result = CliRunner().invoke(main, ["--version"])
    known = build.commit()
    assert result.exit_code == 0
    assert result.output == f"txndb, version {RELEASE}" + (f" (commit {known})\n" if known else "\n")
    assert known is None or re.fullmatch("[0-9a-f]{12,}(-dirty)?", known)


def test_checkout_names_its_commit_and_says_whether_it_was_edited(checkout, tmp_path):
    head = git(checkout, "rev-parse", "HEAD")[:12]
    git(checkout, "tag", "--annotate", "--message=A tag", "v1")
    git(checkout, "pack-refs", "--all")
    git(checkout, "worktree", "add", "--quiet", str(tmp_path / "other"))
    assert build.commit(checkout) == build.commit(tmp_path / "other") == head
    (checkout / "file").write_text("two")
    assert build.commit(checkout) == f"{head}-dirty"


def test_commit_of_a_checkout_is_unknown_without_git(checkout, monkeypatch):
    monkeypatch.setenv("PATH", "")
    assert build.commit(checkout) is None


@pytest.mark.parametrize(
    ("origin", "expected"),
    [
        ({"url": "file:///txndb", "vcs_info": {"vcs": "git", "commit_id": COMMIT}}, COMMIT[:12]),
        ({"url": "file:///txndb", "dir_info": {}}, None),
        (None, None),
    ],
    ids=["Git URL", "directory", "index"],
)
def test_package_inside_another_projects_checkout_has_only_its_recorded_commit(checkout, origin, expected):
    packages = checkout / ".venv" / "site-packages"
    install(packages, origin)
    assert build.commit(packages) == expected


@pytest.mark.parametrize("text", ["{", "null", '{"vcs_info": {}}', '{"vcs_info": {"commit_id": 5}}', "\xff"])
def test_commit_is_unknown_if_the_installers_record_is_malformed(tmp_path, text):
    install(tmp_path, None)
    (tmp_path / "txndb-1.dist-info" / "direct_url.json").write_text(text, "latin-1")
    assert build.commit(tmp_path) is None


def test_package_installed_at_the_top_of_another_projects_checkout_does_not_get_its_commit(checkout):
    install(checkout, None)
    assert build.commit(checkout) is None


def test_checkout_ignores_the_repository_that_a_git_hook_names(checkout, tmp_path, monkeypatch):
    head = git(checkout, "rev-parse", "HEAD")[:12]
    git(tmp_path, "init", "--quiet", "other")
    git(tmp_path / "other", "commit", "--quiet", "--allow-empty", "--message=Other")
    monkeypatch.setenv("GIT_DIR", str(tmp_path / "other" / ".git"))
    monkeypatch.setenv("GIT_INDEX_FILE", str(tmp_path / "other" / ".git" / "index"))
    assert build.commit(checkout) == head
