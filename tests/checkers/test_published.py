"""Tests of `tests.checkers.published`, which compares the checkers' verdicts on histories with published verdicts."""

import json

import msgspec
import pytest

from tests.checkers.published import main
from tests.support.checkers.elle_histories import concurrent
from tests.support.checkers.short_histories import script

HISTORIES = {
    "list-append/skew.jsonl": concurrent("rx ay1", "ry ax1"),
    "set.jsonl": script(
        "0 invoke add 1; 0 ok add 1; 0 invoke read; 0 ok read [1]; 0 invoke read; 0 ok read [1]"
    ),
}
SKEW = {
    "file": "list-append/skew.jsonl",
    "valid": False,
    "anomalies": ["G2-item"],
    "levels": {"serializable": False},
}


@pytest.mark.parametrize(
    ("change", "status", "output"),
    [
        ({}, 0, "2 of 2 histories"),
        ({"valid": True}, 1, "skew.jsonl: valid is False"),
        ({"anomalies": ["G0"]}, 1, "G0 was not found"),
        ({"levels": {"serializable": True}}, 1, "serializable is False"),
        ({"file": "register/missing.jsonl"}, 1, "cannot check the history"),
        ({"file": "set.jsonl", "model": "other"}, 1, "'other' is unknown"),
    ],
)
def test_checker_verdicts_are_compared_with_the_expected_verdicts_in_the_manifest(
    tmp_path, capsys, change, status, output
):
    (tmp_path / "list-append").mkdir()
    for name, ops in HISTORIES.items():
        (tmp_path / name).write_bytes(msgspec.json.Encoder().encode_lines(ops))
    entries = [SKEW | change, {"file": "set.jsonl", "model": "set", "valid": True}]
    (tmp_path / "manifest.json").write_text(json.dumps(entries))
    assert main([str(tmp_path)]) == status
    assert output in capsys.readouterr().out


@pytest.mark.parametrize("manifest", [None, "[]", "{", "[{}]"])
def test_missing_empty_or_malformed_manifest_is_an_error(tmp_path, manifest):
    if manifest is not None:
        (tmp_path / "manifest.json").write_text(manifest)
    with pytest.raises(SystemExit, match="2"):
        main([str(tmp_path)])
