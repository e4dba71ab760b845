"""Tests of the helpers that record, load and check PostgreSQL's reference results, and that locate its binaries."""

import subprocess

import pytest

from tests.support.postgres import records, server
from tests.support.postgres.records import Mode, Records

QUESTIONS = ["SELECT\n'é'", ("COPY", b"\xff")]
ANSWERS = [[("é", None)], b"\0\n"]


def answers(directory, mode, *, name="sample", questions=QUESTIONS, live=ANSWERS, setup="schema"):
    def server_url():
        assert mode is not Mode.READ
        return "url"

    return Records(mode, server_url, "the command", directory).answers(
        name, questions, lambda _: live, setup=setup
    )


def test_recorded_answers_are_read_back_unchanged(tmp_path):
    for mode in (Mode.RECORD, Mode.READ, Mode.CHECK):
        assert answers(tmp_path, mode) == ANSWERS


@pytest.mark.parametrize(
    ("mode", "change", "problem"),
    [
        (Mode.READ, {"name": "other"}, "missing"),
        (Mode.READ, {"questions": QUESTIONS[::-1]}, "stale"),
        (Mode.READ, {"questions": QUESTIONS[:1]}, "stale"),
        (Mode.READ, {"setup": "other"}, "stale"),
        (Mode.CHECK, {"live": ANSWERS[::-1]}, "differs"),
        (Mode.CHANGED, {"live": ANSWERS[::-1]}, "differs"),
    ],
)
def test_unusable_postgresql_recording_fails_and_names_the_command_to_record_it_again(
    tmp_path, mode, change, problem
):
    answers(tmp_path, Mode.RECORD)
    with pytest.raises(pytest.fail.Exception, match=f"(?s){problem}.*the command"):
        answers(tmp_path, mode, **change)


def test_only_records_that_changed_since_the_last_release_are_checked(tmp_path, monkeypatch):
    def commit():
        git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
        for command in ("init", "add .", "commit --no-gpg-sign --message records"):
            subprocess.run([*git, *command.split()], check=True)

    directory = tmp_path / "recorded"
    answers(directory, Mode.RECORD, name="kept")
    answers(directory, Mode.RECORD, name="edited", live=[1, 2])
    commit()
    answers(directory, Mode.RECORD, name="edited")
    answers(directory, Mode.RECORD, name="added")
    commit()
    answers(directory, Mode.RECORD, name="untracked")
    monkeypatch.setattr(records, "LAST_RELEASE", "HEAD~")

    assert answers(directory, Mode.CHANGED, name="kept", live=ANSWERS[::-1]) == ANSWERS
    for name in ("edited", "added", "untracked"):
        with pytest.raises(pytest.fail.Exception, match="differs"):
            answers(directory, Mode.CHANGED, name=name, live=ANSWERS[::-1])


@pytest.mark.parametrize("version", [17, 18])
@pytest.mark.parametrize("on_path", ["client", "server"])
def test_only_postgresql_18_is_found_through_pg_config_or_the_path(tmp_path, monkeypatch, version, on_path):
    outputs = {
        "client/pg_config": tmp_path / "server",
        "server/postgres": f"postgres (PostgreSQL) {version}.4",
    }
    for name, output in outputs.items():
        program = tmp_path / name
        program.parent.mkdir()
        program.write_text(f"#!/bin/sh\necho '{output}'\n")
        program.chmod(0o755)
    monkeypatch.delenv("TXNDB_POSTGRES_18", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path / on_path))
    monkeypatch.setattr(server, "DEBIAN_DIRECTORY", tmp_path / "missing")
    assert server.find_postgres() == (tmp_path / "server" if version == 18 else None)
