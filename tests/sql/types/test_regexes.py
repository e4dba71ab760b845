"""Regular expressions and LIKE patterns time out or are rejected if they are expensive enough to stall a node.

The results of ordinary matches are tested in `tables/regexes.txt`.
"""

from __future__ import annotations

from contextvars import copy_context

import pytest

from tests.support.timing import fewer_steps_than
from txndb.exceptions import SqlError
from txndb.sql import large_values
from txndb.sql.large_values import PAUSING, UNPAUSED, UNPAUSED_STEPS_MAX, Pausing
from txndb.sql.types.text import match_time, patterns, regexes, regexfns

STEPS_MAX = 6_000_000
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


@pytest.fixture
def short_matches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(match_time, "MATCH_S_MAX", 0.005)


@pytest.mark.slow
@pytest.mark.parametrize("pattern", TOO_SLOW)
def test_catastrophic_backtracking_times_out(pattern: str, short_matches: None) -> None:
    for call in (regexes.regex_match, regexfns.substring, regexfns.regexp_split_to_array):
        with fewer_steps_than(STEPS_MAX), pytest.raises(SqlError) as raised:
            call(LONG, pattern)
        assert raised.value.code == "54001"


@pytest.mark.parametrize("pattern", TOO_COMPLEX, ids=range(len(TOO_COMPLEX)))
def test_patterns_too_complex_to_compile_are_rejected(pattern: str) -> None:
    with fewer_steps_than(STEPS_MAX), pytest.raises(SqlError) as raised:
        regexes.regex_match("a", pattern)
    assert raised.value.code == "2201B"


@pytest.mark.parametrize("pair_count", [100, 2000])
def test_leaseholder_gives_up_on_a_slow_like_pattern(
    pair_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(UNPAUSED, "steps", UNPAUSED_STEPS_MAX)

    def match() -> None:
        PAUSING.set(Pausing.SKIPPED)
        patterns.like("a" * 1_000_000 + "b_", "%" + "a_" * pair_count + "c_%")

    with pytest.raises(SqlError) as raised:
        copy_context().run(match)
    assert raised.value.code == "54001"


def test_cache_of_compiled_patterns_is_bounded_by_their_expanded_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(large_values, "CACHED_TOTAL_MAX", 1000)
    for number in range(20):
        regexes.regex_match("a", f"a{{200}}{number}")
    assert regexes._compiled.cache_info().currsize <= 5


def test_regexp_replace_rejects_an_oversized_result() -> None:
    with pytest.raises(SqlError) as raised:
        regexfns.regexp_replace(LONG[:1000], "a", "x" * 1_000_000, "g")
    assert raised.value.code == "54000"


def test_simple_patterns_are_matched_without_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(regexes, "timed", None)  # The match must not depend on this timeout.
    assert regexes.regex_match("foo and bar", "^foo.*bar$")


def test_regexp_replace_with_a_start_position_rejects_an_oversized_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(regexfns, "TEXT_CHARACTERS_MAX", 100)
    with pytest.raises(SqlError) as caught:
        regexfns.regexp_replace_from("a" * 20, "a", "b" * 20, 2, 0)
    assert caught.value.code == "54000"
