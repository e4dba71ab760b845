"""Regular expressions and LIKE patterns time out or are rejected if they are expensive enough to stall a node.

The results of ordinary matches are tested in `tables/regexes.txt`.
"""

from __future__ import annotations

import time

import pytest

from txndb.errors import SqlError
from txndb.sql.types import regexes
from txndb.sql.types.text import patterns, regexfns

LONG = "a" * 20_000
TOO_SLOW = (
    "(a+)+b",
    "(a|aa)+[^a]",
    "(.*)(.*)(.*)(.*)[^a]",
    "a*a*a*a*a*[^a]",
    r"(a+)+\1{10}[^a]",
    "^(a?){255}a{255}[^a]",
)
TOO_COMPLEX = (
    "(a(a(a(a){255}){255}){255}){255}",
    "(" * 40 + "a" + "){2}" * 40,
    "(" * 7000 + "a" + ")" * 7000,
    "a" * 20_000,
)


@pytest.fixture(autouse=True)
def _short_matches(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (regexes, patterns):
        monkeypatch.setattr(module, "MATCH_S_MAX", 0.02)


@pytest.mark.parametrize("pattern", TOO_SLOW)
def test_catastrophic_backtracking_times_out(pattern: str) -> None:
    for call in (regexes.regex_match, regexfns.substring, regexfns.regexp_split_to_array):
        began_s = time.thread_time()
        with pytest.raises(SqlError) as raised:
            call(LONG, pattern)
        assert raised.value.code == "54001"
        assert time.thread_time() - began_s < 0.3


@pytest.mark.parametrize("pattern", TOO_COMPLEX, ids=range(len(TOO_COMPLEX)))
def test_patterns_too_complex_to_compile_are_rejected(pattern: str) -> None:
    began_s = time.thread_time()
    with pytest.raises(SqlError) as raised:
        regexes.regex_match("a", pattern)
    assert (raised.value.code, time.thread_time() - began_s < 0.3) == ("2201B", True)


def test_slow_like_pattern_times_out() -> None:
    with pytest.raises(SqlError) as raised:
        patterns.like("a" * 1_000_000, "%" + "a_" * 2000 + "b%")
    assert raised.value.code == "54001"


def test_regexp_replace_rejects_an_oversized_result() -> None:
    with pytest.raises(SqlError) as raised:
        regexfns.regexp_replace(LONG[:1000], "a", "x" * 1_000_000, "g")
    assert raised.value.code == "54000"


def test_simple_patterns_are_matched_without_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(regexes, "MATCH_S_MAX", -1.0)  # The match must not depend on this timeout.
    assert regexes.regex_match("foo and bar", "^foo.*bar$")


def test_regexp_replace_with_a_start_position_rejects_an_oversized_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(regexfns, "TEXT_CHARACTERS_MAX", 100)
    with pytest.raises(SqlError) as caught:
        regexfns.regexp_replace_from("a" * 20, "a", "b" * 20, 2, 0)
    assert caught.value.code == "54000"
