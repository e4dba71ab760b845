"""Tests of the golden-script runner: parsing, comparing output and rewriting scripts."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.golden import (
    REWRITE_VARIABLE,
    Command,
    parse_command,
    parse_script,
    run_golden,
    run_golden_text,
)
from txndb.exceptions import LimitError


def handle(command: Command) -> str:
    if command.name == "fail":
        raise LimitError("too much")
    if command.name == "quiet":
        return ""
    if command.name == "gap":
        return "a\n\nb"
    return " ".join([*command.args, *(f"{key}:{value}" for key, value in command.options.items())])


GOOD = """# a comment
echo one key=two "three four"
quiet
---
one three four key:two

quiet
---
ok

!fail
---
error LimitError: too much

gap
---
> a
>
> b
"""


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.delenv(REWRITE_VARIABLE, raising=False)
    path = tmp_path / "script.txt"
    path.write_text(GOOD, encoding="utf-8")
    return path


@pytest.mark.golden
def test_script_with_matching_output_passes(script: Path) -> None:
    run_golden(script, handle)


@pytest.mark.golden
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("one three", "one  three"),
        ("ok", ""),
        ("!fail", "fail"),
        ("quiet\n---\nok", "!quiet\n---\nok"),
        ("> b\n", ""),
    ],
)
def test_script_with_different_output_fails(script: Path, old: str, new: str) -> None:
    script.write_text(GOOD.replace(old, new, 1), encoding="utf-8")
    with pytest.raises(AssertionError):
        run_golden(script, handle)


@pytest.mark.golden
def test_rewrite_mode_corrects_the_expected_output(script: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script.write_text(GOOD.replace("> b", "wrong").replace("ok", ""), encoding="utf-8")
    monkeypatch.setenv(REWRITE_VARIABLE, "1")
    run_golden(script, handle)
    assert script.read_text(encoding="utf-8") == GOOD


@pytest.mark.parametrize("text", ["", "\n\n", "echo without separator\n"])
def test_script_without_a_complete_block_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="script"):
        parse_script(text, "script.txt")


@pytest.mark.golden
def test_text_handler_receives_the_multiline_input_of_a_script_block(script: Path) -> None:
    script.write_text("SELECT 1,\n\n  2 -- two\n---\n21\n", encoding="utf-8")
    run_golden_text(script, lambda text: str(len(text)))
    with pytest.raises(AssertionError):
        run_golden_text(script, lambda text: text.upper())


def test_command_is_parsed_into_arguments_and_options() -> None:
    command = parse_command("put a=b=c '=x' 1=2 plain", 7)
    assert command == Command("put", ("=x", "1=2", "plain"), {"a": "b=c"}, "a=b=c '=x' 1=2 plain", 7)


def test_golden_script_fails_in_a_test_without_the_golden_pytest_marker(script: Path) -> None:
    with pytest.raises(pytest.fail.Exception, match="make golden"):
        run_golden(script, handle)
