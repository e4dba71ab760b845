"""Progress bars and status lines. Without a terminal, a status is printed as plain lines instead."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, TypeVar

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

T = TypeVar("T")
PLAIN_LINE_EVERY_S: Final = 10.0


class Status:
    """One line that shows how far a step has come."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        self._task = progress.add_task("", total=None)
        self._printed_s = time.monotonic()
        self._warning = ""

    def show(self, text: str, fraction: float | None = None) -> None:
        self._progress.update(
            self._task, description=text, completed=fraction, total=None if fraction is None else 1
        )
        if self._progress.disable and time.monotonic() - self._printed_s >= PLAIN_LINE_EVERY_S:
            self._printed_s = time.monotonic()
            click.echo(text, err=True)

    def warn(self, text: str) -> None:
        """Print a line that stays on the screen, unless it is empty or repeats the last one."""
        if text and text != self._warning:
            self._warning = text
            self._progress.console.print(text, markup=False, highlight=False, soft_wrap=True)


@contextmanager
def status_line() -> Iterator[Status]:
    console = Console(stderr=True)
    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(20),
        TaskProgressColumn(),
        TimeElapsedColumn(),
    )
    progress = Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
    if progress.disable:
        yield Status(progress)
    else:
        with progress:
            yield Status(progress)


def tracked(items: Sequence[T], text: str) -> Iterator[T]:
    """Yield the items while a progress bar shows how many are done."""
    with status_line() as status:
        for done, item in enumerate(items):
            status.show(f"{text}: {done} of {len(items)}", done / len(items))
            yield item


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def print_list(heading: str, lines: Sequence[str]) -> None:
    if lines:
        click.echo("\n".join([heading, *(f"  - {line}" for line in lines)]))
