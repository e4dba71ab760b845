"""Stores PostgreSQL's results in files, so that tests can compare txndb with PostgreSQL without a server.

Each file, called a record, is in `tests/recorded`. Its first line has a checksum of the test's setup, such as a schema.
The remaining lines come in pairs: a question, such as a SQL statement, and PostgreSQL's answer, indented. Both are
Python literals.
"""

from __future__ import annotations

import ast
import subprocess
import zlib
from collections.abc import Callable, Sequence
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import NoReturn, TypeVar

import pytest

from tests.support.postgres.server import REFERENCE_VERSION
from tests.support.releases import LAST_RELEASE

RECORDS = Path(__file__).parents[2] / "recorded"
Answer = TypeVar("Answer")


class Mode(StrEnum):
    """The values of pytest's option `--postgres`."""

    READ = "read"
    """Take PostgreSQL's results from the recorded files, and start no server. This is the default."""
    CHECK = "check"
    """Also run each query on a live PostgreSQL server, and fail if a result differs from the recorded one."""
    CHANGED = "changed"
    """Do the same, but only for the files that have changed since the last release, which checked them all."""
    RECORD = "record"
    """Run each query on a live PostgreSQL server, and overwrite the recorded files with the results."""

    @property
    def runs_txndb(self) -> bool:
        """Whether a costly test must go on after it has read its record. The other modes concern only the records."""
        return self in (Mode.READ, Mode.CHANGED)


@cache
def unchanged_files(directory: Path, commit: str) -> frozenset[Path]:
    """Return the files below `directory` that are as in the commit. There are none if Git cannot tell."""

    def listed_by_git(*arguments: str) -> frozenset[Path]:
        output = subprocess.check_output(
            ["git", *arguments], cwd=directory, stderr=subprocess.DEVNULL, text=True
        )
        return frozenset(directory / name for name in output.split("\0") if name)

    try:
        return listed_by_git("ls-files", "-z") - listed_by_git(
            "diff", "-z", "--name-only", "--relative", commit, "--"
        )
    except (OSError, subprocess.CalledProcessError):
        return frozenset()


class Records:
    """Gives a test PostgreSQL's results from recorded files.

    `server_url` is called only if a live server is needed.
    """

    def __init__(
        self, mode: Mode, server_url: Callable[[], str], command: str, directory: Path = RECORDS
    ) -> None:
        self._mode = mode
        self._server_url = server_url
        self._command = command
        """The pytest command line that records this test's results again. Failure messages show it."""
        self._directory = directory

    def unchecked(self) -> Records:
        """Return the same records for a test that only reads them, because another one compares them with a server."""
        return Records(Mode.READ, self._server_url, self._command, self._directory)

    def answers(
        self,
        name: str,
        questions: Sequence[object],
        ask: Callable[[str], list[Answer]],
        *,
        setup: object = (),
    ) -> list[Answer]:
        """Return PostgreSQL's result for each input in `questions`, from the recorded file `name`.

        `ask(url)` fetches the results from a live server. The results may depend only on `questions` and `setup`.
        """
        path = self._directory / f"{name}.txt"
        header = (
            f"# Recorded from PostgreSQL {REFERENCE_VERSION}. Setup: {zlib.crc32(ascii(setup).encode()):08x}"
        )
        if self._mode is Mode.RECORD:
            pairs = zip(questions, ask(self._server_url()), strict=True)
            body = "".join(f"{question!a}\n  {answer!a}\n" for question, answer in pairs)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{header}\n{body}", encoding="ascii")
        if not path.exists():
            self._fail(name, "is missing")
        lines = path.read_text(encoding="ascii").splitlines()
        if lines[:1] != [header] or lines[1::2] != [ascii(question) for question in questions]:
            self._fail(name, "is stale: its questions or their setup have changed")
        recorded = [ast.literal_eval(line) for line in lines[2::2]]
        if len(recorded) != len(questions):
            self._fail(name, "is truncated")
        if self._needs_check(path):
            differences = [
                f"\n{question!r}\n  record {old!r}\n  server {new!r}"
                for question, old, new in zip(questions, recorded, ask(self._server_url()), strict=True)
                if old != new
            ]
            if differences:
                self._fail(name, "differs from the server:" + "".join(differences))
        return recorded

    def _needs_check(self, path: Path) -> bool:
        if self._mode is Mode.CHANGED:
            return path not in unchanged_files(self._directory, LAST_RELEASE)
        return self._mode is Mode.CHECK

    def _fail(self, name: str, problem: str) -> NoReturn:
        pytest.fail(
            f"PostgreSQL's record {name} {problem}\nTo rewrite it, run: {self._command}", pytrace=False
        )
