"""The examples in the guides on SQL, the shell and the driver run in this process, and print the documented output.

A page's `sql` blocks run in one session of `txndb sql`, on an embedded database in memory. A `text` block that
directly follows another block is that block's whole output, with … as a wildcard. The guides that need a cluster have
tests of their own.
"""

import re
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from txndb.shell.cli import main

GUIDES = Path(__file__).parents[2] / "docs/guides"
EXAMPLE = re.compile(r"^```(\w+)\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
END_OF_BLOCK = "end of block"
SQL_GUIDES = (
    "analytics",
    "auditing",
    "collations",
    "hash-sharding",
    "moving-from-postgresql",
    "planner",
    "roles",
    "routines",
    "schema-changes",
    "statistics",
    "vectors",
)
ASSUMED_STATEMENTS = {"moving-from-postgresql": "CREATE DATABASE shop"}
"""What a guide expects its reader to have done already."""


def examples_of(guide, language):
    """Return each block of a language with its documented output, which the guide's first block must have."""
    examples = EXAMPLE.findall((GUIDES / f"{guide}.md").read_text("utf-8"))
    first_language, _, first_output = examples[0]
    assert first_language == language and first_output
    return [(code, output) for its_language, code, output in examples if its_language == language]


def assert_matches(output, documented):
    pattern = ".*".join(map(re.escape, documented.split("…")))
    assert not documented or re.fullmatch(pattern, output, re.DOTALL), output


def run_txndb(arguments):
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("guide", SQL_GUIDES)
def test_sql_examples_print_the_documented_output(guide):
    examples = examples_of(guide, "sql")
    arguments = ["sql", ":memory:", "-e", ASSUMED_STATEMENTS.get(guide, "")]
    for code, _ in examples:
        arguments += ["-e", code, "-e", rf"\echo {END_OF_BLOCK}"]
    *outputs, _ = run_txndb(arguments).split(f"{END_OF_BLOCK}\n")
    for output, (_, documented) in zip(outputs, examples, strict=True):
        assert_matches(output, documented)


@pytest.mark.slow
@pytest.mark.parametrize("guide", ["python", "retries"])
def test_python_examples_print_the_documented_output(guide, capsys):
    names = {}
    for code, documented in examples_of(guide, "python"):
        exec(compile(code, guide, "exec"), names)
        assert_matches(capsys.readouterr().out, documented)


def test_shell_example_prints_the_documented_output():
    for command, documented in examples_of("shell", "sh"):
        assert_matches(run_txndb(shlex.split(command)[1:]), documented)
