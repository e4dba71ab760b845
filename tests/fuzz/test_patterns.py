"""No regular expression in txndb's source takes superlinear time.

Matching cannot be interrupted, so a slow match would block the node's event loop.
"""

from __future__ import annotations

import re
from functools import cache

import pytest

from tests.support.fuzz.growth import Pumped, is_superlinear
from tests.support.fuzz.patterns import Use, all_uses, hard_texts
from txndb.sql.copy.layout import Layout

pytestmark = pytest.mark.slow

EXAMPLE_LOCALS = {
    "layout": Layout(csv=True, delimiter=",", null="", quote='"', escape='"', header=False, encoding=None),
    "delimiter": ",",
    "quote": '"',
    "escape": r"\\",
    "escapes": "\n\\",
    "precision": 10,
    "scale": 2,
    "places": r"\.[0-9]{2}",
    "separator": ",",
    "word": "name",
    "name": "delimiter",
    "run": ["a", None],
    "tag": "Code",
    "mark": "-",
    "width": 8,
}
"""Sample values for the local variables that txndb interpolates into regular expressions.

The test needs them to compile the patterns that are built at run time.
"""
EXEMPT = {
    "sql.types.text.lazy_regexes.LazyPattern": "It compiles a user's single characters, and timed lookarounds.",
    "server.backup_locations.bucket_clients._check_variables": "It reads only environment variables.",
    "sim.recording._DRAWN_FROM_STATE": "It reads only the simulator's events.",
    "sim.recording._Observer": "It reads only the simulator's events.",
    "sql.types.datetime.interval._ISO_PART": "The length of the text is limited first.",
    "sql.types.text.regexes._compiled": "The client writes the pattern, and each match has a timeout.",
    "sql.types.search.words._tokens": "The search has a timeout, after which the statement fails.",
    "text.deferred_pattern.DeferredPattern": "Each of its patterns is checked where it is written.",
}
PARTS = 8
"""The inputs of each pattern are divided among this many tests, so that no single test is long."""


@cache
def _families(pattern: re.Pattern) -> list[Pumped]:
    return list(hard_texts(pattern))


def _problem(use: Use, part: int = 0, parts: int = 1) -> str | None:
    if use.pattern is None:
        return f"{use.place} needs an entry in EXAMPLE_LOCALS."
    for family in _families(use.pattern)[part::parts]:
        if is_superlinear(use.run, family):
            return f"{use.place} is superlinear in {use.method} for {family}."
    return None


@pytest.fixture(scope="module")
def uses() -> list[Use]:
    return list(all_uses(EXAMPLE_LOCALS))


@pytest.mark.parametrize("part", range(PARTS))
def test_every_regular_expression_takes_linear_time(uses, part):
    assert len(uses) > 200
    assert "sql.parse.lists._LIST" in {use.place for use in uses}, "deferred patterns are not found"
    assert EXEMPT.keys() <= {use.place for use in uses}
    problems = [
        problem for use in uses if use.place not in EXEMPT and (problem := _problem(use, part, PARTS))
    ]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize(("pattern", "method"), [(r"\n(?:\s|--[^\n]*)*'", "match"), (r"[0-9]++x", "search")])
def test_slow_regex_detector_reports_patterns_with_exponential_or_quadratic_time(pattern, method):
    assert _problem(Use("example", re.compile(pattern), method))
