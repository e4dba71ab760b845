r"""The `\copy` command, which runs COPY from or to a file on the client, with a progress bar on a terminal."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Generator, Iterable
from contextlib import closing
from itertools import chain
from typing import Final

from txndb.shell.arguments import CommandError, unquoted
from txndb.shell.copydata import file_data
from txndb.shell.runner import Runner
from txndb.text.statements import pieces

_FILE: Final = re.compile(r"""\s*('(?:[^']|'')+'|"[^"]+"|[^\s'(]+)(.*)""", re.DOTALL)


def copy(runner: Runner, argument: str) -> None:
    """Run \\copy TABLE FROM FILE [options], or \\copy TABLE or (QUERY) TO FILE [options]."""
    what, inward, file, options = _parse(argument)
    sql = f"COPY {what}{'FROM STDIN' if inward else 'TO STDOUT'}{options}"
    path = os.path.expanduser(unquoted(unquoted(file, "'")))
    if file.lower() == "program":
        raise CommandError("PROGRAM is not supported: use a pipe, with pstdin or stdout")
    if file.lower() in ("stdin", "stdout", "pstdout"):
        runner.run_inline(sql)
    elif not inward:
        runner.run(sql, sink=lambda chunks: _save(chunks, path))
    elif file.lower() == "pstdin":
        runner.run(sql, file_data(sql, sys.stdin.buffer))
    else:
        with open(path, "rb") as source:
            size = os.fstat(source.fileno()).st_size
            with closing(_with_bar(file_data(sql, source), path, size or None)) as data:
                runner.run(sql, data)


def _parse(argument: str) -> tuple[str, bool, str, str]:
    depth = 0
    for piece in pieces(argument):
        word = piece.text.lower()
        depth += (word == "(") - (word == ")")
        if not depth and word in ("from", "to") and (rest := _FILE.match(argument, piece.end)):
            return argument[: piece.start], word == "from", rest[1], rest[2]
    raise CommandError("expected <table> FROM <file>, <table> TO <file> or (<query>) TO <file>")


def _save(chunks: Iterable[bytes], path: str) -> None:
    with closing(_with_bar(chunks, path, None)) as data:
        first = next(data, b"")  # a statement that is refused leaves the file as it was
        with open(path, "wb") as file:
            file.writelines(chain([first], data))


def _with_bar(chunks: Iterable[bytes], path: str, size: int | None) -> Generator[bytes, None, None]:
    if not sys.stderr.isatty():
        yield from chunks
        return
    from rich.console import Console
    from rich.markup import escape
    from rich.progress import DownloadColumn, Progress

    columns = (*Progress.get_default_columns(), DownloadColumn())
    with Progress(*columns, console=Console(stderr=True)) as bar:
        task = bar.add_task(escape(os.path.basename(path)), total=size)
        for chunk in chunks:
            yield chunk
            bar.advance(task, len(chunk))
