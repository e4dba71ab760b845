"""The output and exit codes of `txndb check`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import click
import pytest
from click.testing import CliRunner, Result

from txndb.shell.cli import main

_LINES: list[dict[str, Any]] = [
    {"process": 0, "type": "invoke", "f": "write", "value": 1, "index": 0},
    {"process": "nemesis", "type": "info", "f": "kill", "value": None, "index": 1},
    {"process": 0, "type": "ok", "f": "write", "value": 1, "index": 2},
    {"process": 1, "type": "invoke", "f": "read", "value": None, "index": 3},
    {"process": 1, "type": "ok", "f": "read", "value": 1, "index": 4},
]
_SKEW: list[dict[str, Any]] = [
    {"process": 0, "type": "invoke", "f": "txn", "value": [["r", "x", None], ["append", "y", 1]]},
    {"process": 1, "type": "invoke", "f": "txn", "value": [["r", "y", None], ["append", "x", 1]]},
    {"process": 0, "type": "ok", "f": "txn", "value": [["r", "x", []], ["append", "y", 1]]},
    {"process": 1, "type": "ok", "f": "txn", "value": [["r", "y", []], ["append", "x", 1]]},
    {"process": 2, "type": "invoke", "f": "txn", "value": [["r", "x", None], ["r", "y", None]]},
    {"process": 2, "type": "ok", "f": "txn", "value": [["r", "x", [1]], ["r", "y", [1]]]},
]

_STALE: list[dict[str, Any]] = [
    {"process": 0, "type": "invoke", "f": "write", "value": 1},
    {"process": 0, "type": "ok", "f": "write", "value": 1},
    {"process": 2, "type": "invoke", "f": "write", "value": 7},
    {"process": 3, "type": "invoke", "f": "write", "value": 1},
    {"process": 4, "type": "invoke", "f": "read", "value": None},
    {"process": 3, "type": "ok", "f": "write", "value": 1},
    {"process": 4, "type": "ok", "f": "read", "value": 5},
    {"process": 2, "type": "info", "f": "write", "value": 7},
]
_SVG = "{http://www.w3.org/2000/svg}"


def _check(lines: list[dict[str, Any]] | str, *args: str) -> Result:
    text = lines if isinstance(lines, str) else "\n".join(json.dumps(line) for line in lines)
    return CliRunner().invoke(main, ["check", "-", *args], input=text)


def test_check_command_exits_with_status_0_for_a_valid_history() -> None:
    result = _check(_LINES, "--model", "register")
    assert (result.exit_code, result.output) == (0, "register: valid\n")


def test_history_may_be_a_json_array_with_clojure_style_keywords() -> None:
    lines = [{**line, "type": f":{line['type']}", "f": f":{line['f']}"} for line in _LINES]
    result = _check(json.dumps(lines), "--model", "register")
    assert (result.exit_code, result.output) == (0, "register: valid\n")


def test_check_command_exits_with_status_1_and_a_counterexample_for_an_invalid_history() -> None:
    lines: list[dict[str, Any]] = [*_LINES[:-1], {**_LINES[-1], "value": 5}]
    result = _check(lines, "--model", "register")
    assert result.exit_code == 1
    assert result.output.splitlines() == [
        "register: INVALID",
        "nonlinearizable: no order explains read = 5 by process 1 (index 3 to 4)",
        "    possible states after the calls that had returned: 1",
    ]


def test_check_command_exits_with_status_2_if_it_cannot_decide_validity() -> None:
    result = _check(_LINES[:3], "--model", "set-full", "--json")
    assert result.exit_code == 65  # The set model has no write operation.
    result = _check([{**_LINES[0], "f": "add"}], "--model", "set-full", "--json")
    assert result.exit_code == 2
    assert json.loads(result.output)["valid"] == "unknown"


def test_json_output_has_the_verdict_the_anomalies_and_the_isolation_level() -> None:
    result = _check(_SKEW, "--model", "append", "--json")
    verdict = json.loads(result.output)
    assert result.exit_code == 1
    assert verdict["valid"] is False
    assert verdict["weakest_level"] == "snapshot_isolation"
    assert [found["kind"] for found in verdict["anomalies"]] == ["G2-item"]
    assert json.loads(_check(_LINES, "--model", "register", "--json").output) == {
        "valid": True,
        "model": "register",
        "anomalies": [],
        "weakest_level": None,
    }


def test_check_command_accepts_anomalies_that_the_requested_isolation_level_allows() -> None:
    assert _check(_SKEW, "--model", "append", "--level", "snapshot-isolation").exit_code == 0
    result = _check(_SKEW, "--model", "append", "--level", "none-such")
    assert result.exit_code == 64


def test_plot_format_follows_the_file_suffix(tmp_path: Path) -> None:
    svg, dot = tmp_path / "cycle.svg", tmp_path / "cycle.dot"
    assert _check(_SKEW, "--model", "append", "--plot", str(svg)).exit_code == 1
    assert svg.read_text().startswith("<svg")
    assert _check(_SKEW, "--model", "append", "--plot", str(dot)).exit_code == 1
    assert dot.read_text().startswith("digraph")
    result = _check(_SKEW, "--model", "append", "--plot", str(tmp_path / "cycle.png"))
    assert (result.exit_code, "must end in one of .svg" in result.stderr) == (64, True)
    result = _check(_LINES, "--model", "register", "--plot", str(svg))
    assert (result.exit_code, result.stderr) == (
        0,
        "no anomaly to draw was found: the plot is empty\n",
    )
    result = _check(_STALE, "--model", "register", "--plot", str(dot))
    assert (result.exit_code, result.stderr) == (1, "no cycle was found: the plot is empty\n")
    result = _check(_SKEW, "--model", "append", "--plot", str(tmp_path / "nowhere" / "cycle.svg"))
    assert (result.exit_code, "cannot write the plot" in result.stderr) == (65, True)


def test_nonlinearizable_operations_are_plotted_on_a_timeline(tmp_path: Path) -> None:
    """The plot of a linearizability violation has one row per client process, with a bar for each operation.

    An operation with an unknown outcome is dashed and extends to the right edge.
    """
    svg = tmp_path / "stale.svg"
    result = _check(_STALE, "--model", "register", "--plot", str(svg))
    assert (result.exit_code, result.stderr) == (1, "")
    drawing = ElementTree.fromstring(svg.read_text())
    texts = [element.text for element in drawing.iter(f"{_SVG}text")]
    assert texts == ["nonlinearizable", "process 2", "process 3", "process 4", "write 7", "write 1", "read 5"]
    titles = [element.text for element in drawing.iter(f"{_SVG}title")][1:]
    assert titles == [
        "write 7 (index 2 to unknown)",
        "write 1 (index 3 to 5)",
        "read 5 (index 4 to 6)",
    ], "the write that completed before the anomaly must not be plotted"
    bars = [element for element in drawing.iter(f"{_SVG}rect")][1:]
    assert [bar.get("stroke-dasharray") for bar in bars] == ["5 3", None, None]
    x, width = float(bars[0].get("x", 0)), float(bars[0].get("width", 0))
    assert all(float(bar.get("x", 0)) + float(bar.get("width", 0)) < x + width for bar in bars[1:])


@pytest.mark.parametrize(
    "args",
    [
        (),
        ("--model", "nonsense"),
        ("--model", "register", "--initial", "{"),
        ("--model", "register", "--steps", "0"),
        ("--model", "register", "--nonsense"),
    ],
)
def test_check_command_exits_with_status_64_for_a_usage_error(args: tuple[str, ...]) -> None:
    assert _check(_LINES, *args).exit_code == 64


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "the input is empty"),
        ("{", "line 1: not JSON"),
        ("\n[1", "not a JSON array"),
        ("5", "line 1: an operation must be a JSON object"),
        ('{"type": "ok"}', "line 1: the operation has no 'process'"),
        ('{"process": 0}', "line 1: the operation has no 'type'"),
        ('{"process": 0, "type": "okay"}', "line 1: type 'okay' is not one of"),
        ('{"process": 0, "type": "ok", "f": 5}', "line 1: f must be a string, got 5"),
        (
            '{"process": 0, "type": "ok", "f": "read", "index": "x"}',
            "line 1: index must be an integer, got 'x'",
        ),
        (
            '{"process": 0, "type": "invoke", "f": "read", "index": 4}\n{"process": 0, "type": "ok", "index": 3}',
            "line 2: index 3 is not greater",
        ),
        (json.dumps(_SKEW), "item 1"),
        ("[" * 100_000, "not a JSON array"),
        ('{"process": 0, "type": "ok", "value": ' + "[" * 100_000, "line 1: not JSON"),
    ],
)
def test_check_command_exits_with_status_65_and_a_one_line_error_for_a_malformed_history(
    text: str, message: str
) -> None:
    result = _check(text, "--model", "register")
    if message == "item 1":  # The array parses, but its operations belong to another model.
        message = "operation 0: unknown function 'txn'"
    assert result.exit_code == 65
    assert message in result.stderr
    assert result.stderr.count("\n") == 1
    assert result.stdout == ""


def test_check_command_exits_with_status_65_for_invalid_utf8() -> None:
    result = CliRunner().invoke(main, ["check", "-", "--model", "register"], input=b'{"process": "\xff\xfe"}')
    assert (result.exit_code, result.stderr.count("\n")) == (65, 1)


def test_check_command_exits_with_status_65_for_too_deeply_nested_json() -> None:
    value = "[" * 600 + "]" * 600
    text = f'{{"process": 0, "type": "invoke", "f": "write", "value": {value}}}'
    result = _check(text, "--model", "register")
    assert (result.exit_code, result.stderr.count("\n")) == (65, 1)


def test_check_command_exits_with_status_64_for_a_missing_file(tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["check", str(tmp_path / "none"), "--model", "bank"])
    assert result.exit_code == 64


def test_command_line_options_of_the_bank_and_register_checkers_change_the_verdict() -> None:
    read: list[dict[str, Any]] = [
        {"process": 0, "type": "invoke", "f": "read"},
        {"process": 0, "type": "ok", "f": "read", "value": {"a": -1, "b": 6}},
    ]
    assert _check(read, "--model", "bank").exit_code == 1
    assert _check(read, "--model", "bank", "--negative-balances").exit_code == 0
    assert _check(read, "--model", "bank", "--negative-balances", "--total", "5").exit_code == 0
    assert _check(read, "--model", "bank", "--negative-balances", "--total", "6").exit_code == 1
    assert _check(read, "--model", "bank", "--negative-balances", "--accounts", "a,b,c").exit_code == 1
    numbered: list[dict[str, Any]] = [read[0], {**read[1], "value": {"0": 1, "1": 2}}]
    assert _check(numbered, "--model", "bank", "--accounts", "2").exit_code == 0
    assert _check(numbered, "--model", "bank", "--accounts", "3").exit_code == 1
    null: list[dict[str, Any]] = [read[0], {**read[1], "value": None}]
    assert _check(null, "--model", "register", "--initial", "1").exit_code == 1
    assert _check(null, "--model", "register", "--initial", "1", "--null-reads", "unknown").exit_code == 0


def test_help_lists_models_and_exit_codes() -> None:
    result = CliRunner().invoke(main, ["check", "--help"])
    assert result.exit_code == 0
    assert "total-queue" in result.output
    assert "64 wrong usage" in result.output
    assert isinstance(main, click.Group)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_history_with_a_byte_order_mark_is_accepted(encoding: str) -> None:
    text = "\r\n".join(map(json.dumps, _LINES)).encode(encoding)
    assert CliRunner().invoke(main, ["check", "-", "--model", "register"], input=text).exit_code == 0


@pytest.mark.slow
def test_check_command_stops_checking_a_slow_key_once_another_key_has_an_anomaly() -> None:
    lines = []
    for key, width in (("hard", 9), ("plain", 1)):
        appends = [{"process": n, "f": "append", "value": str(n)} for n in range(width)]
        for calls in (appends, [{"process": 0, "f": "get", "value": "never"}]):
            lines += [{**call, "key": key, "type": kind} for kind in ("invoke", "ok") for call in calls]
    result = CliRunner().invoke(main, ["check", "-", "--model", "kv"], input=json.dumps(lines))
    assert result.exit_code == 1
    assert "note: key 'hard'" in result.output and "key 'plain'" in result.output
