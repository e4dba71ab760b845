"""Runs golden scripts, which are text files of commands followed by their expected output.

Grammar of a script (`tests/golden/<package>/<topic>.txt`):

    script  := block*                       blocks are separated by blank lines
    block   := input "---" output           input: one or more lines; output: zero or more lines
    comment := "#" …                        a line of the input; kept, not given to the handler
    command := ["!"] name word*             one per input line; words are split as a shell does (quotes, no expansion)
    word    := value | key "=" value        key: letters, digits, "_" and "-", starting with a letter
    output  := line* | (">" [" " line])*    the second form when the output holds a blank line or starts with ">"

`!name` says that the command must fail with a `TxndbError`; its output is then `error <Class>: <message>`. A command
that fails without `!`, or succeeds with it, fails the test. A block's output is the output of its commands in
order; a command without output adds nothing, and a block without output says `ok`.

There are two runners. `run_golden` passes each parsed command line to a handler. `run_golden_text` passes the
whole input of a block (including comment lines) as one string. With TXNDB_REWRITE_GOLDEN=1 in
the environment the file is rewritten with the actual output. Review the diff line by line before committing it.

    @pytest.mark.golden
    @pytest.mark.parametrize("path", golden_paths("raft"), ids=lambda path: path.stem)
    def test_golden(path: Path) -> None:
        run_golden(path, RaftScript().handle)
"""

from __future__ import annotations

import difflib
import os
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from txndb.exceptions import TxndbError

GOLDEN_DIR = Path(__file__).parents[1] / "golden"
REWRITE_VARIABLE = "TXNDB_REWRITE_GOLDEN"
SEPARATOR = "---"
_OPTION = re.compile(r"([A-Za-z][A-Za-z0-9_-]*)=(.*)", re.DOTALL)

in_golden_test = False
"""Whether the running test is marked `@pytest.mark.golden`. A fixture sets this for each test."""


@dataclass(frozen=True, slots=True)
class Command:
    """One parsed command of a golden script (a file of commands and their expected output)."""

    name: str
    args: tuple[str, ...]
    """The command's positional arguments: the words after its name that are not of the form `key=value`."""
    options: dict[str, str]
    """The command's arguments of the form `key=value`, by key."""
    rest: str
    """The unparsed text of the line after the command's name."""
    line_no: int
    """The line number for error messages, starting at 1."""


@dataclass(frozen=True, slots=True)
class Block:
    """One case of a golden script: its input lines and their expected output."""

    input: tuple[str, ...]
    output: tuple[str, ...]
    line_no: int
    """The line number in the script at which the block's input begins, counting from 1."""


def golden_paths(package: str) -> list[Path]:
    """Return the sorted paths of the scripts in `tests/golden/<package>`. Raise if there are none."""
    paths = sorted((GOLDEN_DIR / package).glob("*.txt"))
    if not paths:
        raise FileNotFoundError(f"no golden scripts in {GOLDEN_DIR / package}")
    return paths


def run_golden(path: Path, handler: Callable[[Command], str], *, may_rewrite: bool = True) -> None:
    """Run each command of a golden script through `handler`, and compare the output with the expected output.

    `make golden` rewrites the expected output instead. Pass `may_rewrite=False` to prevent this when a test injects a
    bug on purpose.
    """

    def run_block(block: Block) -> str:
        outputs = []
        for offset, line in enumerate(block.input):
            if line.strip() and not line.lstrip().startswith("#"):
                outputs.append(_run_line(path, handler, line, block.line_no + offset))
        return "\n".join(output.rstrip("\n") for output in outputs if output)

    _run(path, run_block, may_rewrite=may_rewrite)


def run_golden_text(path: Path, handler: Callable[[str], str]) -> None:
    """Like `run_golden`, but pass all input lines of each test case to `handler` as one unparsed string."""
    _run(path, lambda block: handler("\n".join(block.input)).rstrip("\n"))


def parse_command(line: str, line_no: int) -> Command:
    """Split one command line into its name, arguments and options."""
    words = shlex.split(line)
    args: list[str] = []
    options: dict[str, str] = {}
    for word in words[1:]:
        match = _OPTION.fullmatch(word)
        if match:
            options[match[1]] = match[2]
        else:
            args.append(word)
    rest = line.strip().partition(" ")[2].strip()
    return Command(words[0], tuple(args), options, rest, line_no)


def parse_script(text: str, name: str) -> list[Block]:
    """Parse a golden script into blocks of input and expected output. `name` identifies the script in errors."""
    blocks: list[Block] = []
    lines = text.splitlines()
    position = 0
    while position < len(lines):
        if not lines[position].strip():
            position += 1
            continue
        start = position
        while position < len(lines) and lines[position] != SEPARATOR:
            position += 1
        if position == len(lines):
            raise ValueError(f"{name}:{start + 1}: the block has no separator line '{SEPARATOR}'")
        body = tuple(lines[start:position])
        position += 1
        begin = position
        while position < len(lines) and lines[position]:
            position += 1
        blocks.append(Block(body, tuple(lines[begin:position]), start + 1))
    if not blocks:
        raise ValueError(f"{name}: the script is empty")
    return blocks


def _run_line(path: Path, handler: Callable[[Command], str], line: str, line_no: int) -> str:
    stripped = line.strip()
    must_fail = stripped.startswith("!")
    command = parse_command(stripped[1:] if must_fail else stripped, line_no)
    try:
        output = handler(command)
    except TxndbError as error:
        if not must_fail:
            raise AssertionError(
                f"{path.name}:{line_no}: {stripped}: {type(error).__name__}: {error}"
            ) from error
        return f"error {type(error).__name__}: {error}"
    if must_fail:
        raise AssertionError(f"{path.name}:{line_no}: {stripped}: expected an error, got:\n{output}")
    return output


def _format_output(output: str) -> list[str]:
    lines = output.split("\n") if output else ["ok"]
    if any(not line for line in lines) or lines[0].startswith(">"):
        return [f"> {line}".rstrip() for line in lines]
    return lines


def _run(path: Path, run_block: Callable[[Block], str], *, may_rewrite: bool = True) -> None:
    text = path.read_text(encoding="utf-8")
    produced: list[str] = []
    for block in parse_script(text, path.name):
        if produced:
            produced.append("")
        produced += [*block.input, SEPARATOR, *_format_output(run_block(block))]
    actual = "\n".join(produced) + "\n"
    if may_rewrite:
        check_golden_file(path, actual)
    else:
        _compare(path, actual)


def check_golden_file(path: Path, actual: str) -> None:
    """Assert that the file at `path` contains exactly `actual`. Under `make golden`, overwrite the file instead."""
    if not in_golden_test:
        pytest.fail(f"add @pytest.mark.golden to this test, or `make golden` will not rewrite {path.name}")
    if os.environ.get(REWRITE_VARIABLE) == "1":
        path.write_text(actual, encoding="utf-8")
    else:
        _compare(path, actual)


def _compare(path: Path, actual: str) -> None:
    expected = path.read_text(encoding="utf-8")
    if actual != expected:
        difference = difflib.unified_diff(
            expected.splitlines(), actual.splitlines(), "expected", "actual", lineterm=""
        )
        raise AssertionError(f"{path}: output differs; `make golden` rewrites it\n" + "\n".join(difference))
