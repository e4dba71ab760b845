"""Expensive expressions and large commits leave the event loop to other tasks at short intervals."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import itertools
import time
import unicodedata

import pytest
import regex

from tests.support.sql.harness import new_session, outcome, run_async
from tests.support.timing import assert_fewer_steps
from txndb.exceptions import SqlError
from txndb.ranges.reading import ReplicaReader
from txndb.sql import large_values
from txndb.sql.functions import extensions, string
from txndb.sql.types.text import lettercase, match_time, patterns, strings

TURN_STEPS_MAX = 3_000_000
SETUP = (
    "CREATE TABLE t (k int PRIMARY KEY, w text)",
    "INSERT INTO t SELECT g, repeat('a', 22) || '!' FROM generate_series(1, 16) g",
    "CREATE TABLE wide AS SELECT repeat(md5(g::text), 1000) AS w FROM generate_series(1, 30) g",
    "CREATE TABLE huge AS SELECT repeat(md5('x'), 100000) AS w",
    "CREATE TABLE hashed (k int PRIMARY KEY) PARTITION BY HASH (k)",
    "CREATE TABLE hashed_0 PARTITION OF hashed FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
    "LISTEN c",
    "SELECT lo_create(7)",
    "SELECT to_tsvector('english', 'words')",  # Otherwise the first test to need a stemmer would time its import.
)
KEYS = ",".join(map(str, range(30_000)))
SLOW = r"w ~ '^(a|aa)+\1$'"
WORDS = "string_agg('word' || translate(g::text, '0123456789', 'abcdefghij'), ' ')"


def _conditions(count: int, operator: str) -> str:
    return " AND ".join(f"w {operator} '%x{number}_y%'" for number in range(count))


STATEMENTS = {
    "many patterns": (f"SELECT count(*) FROM t WHERE k < 3 AND {_conditions(1100, 'NOT LIKE')}", "2"),
    "pushed-down patterns": (f"SELECT count(*) FROM wide WHERE {_conditions(250, 'NOT ILIKE')}", "30"),
    "patterns on one huge row": (f"SELECT count(*) FROM huge WHERE {_conditions(200, 'NOT ILIKE')}", "1"),
    "patterns of a write on one huge row": (
        f"WITH d AS (DELETE FROM huge WHERE {_conditions(200, 'NOT ILIKE')} RETURNING 1) SELECT count(*) FROM d",
        "1",
    ),
    "digest of a huge string": (
        "SELECT md5(repeat('ab', 5000000) || 'c')",
        hashlib.md5(b"ab" * 5_000_000 + b"c").hexdigest(),
    ),
    "trimming with a long set": ("SELECT btrim(repeat('a', 300000) || 'c', repeat('b', 100000) || 'a')", "c"),
    "translating a huge string": ("SELECT length(translate(repeat('äb', 5000000), 'äb', 'c'))", "5000000"),
    "long pattern": ("SELECT repeat('ab', 20001) LIKE '%' || repeat('a_', 20000) || 'ab'", "t"),
    "slow matches": (f"SELECT count(*) FROM (SELECT {SLOW} AS m FROM t OFFSET 0) s WHERE NOT m", "16"),
    "slow pushed-down matches": (f"SELECT count(*) FROM t WHERE NOT {SLOW}", "16"),
    "slow matches of a write": (
        f"WITH d AS (DELETE FROM t WHERE {SLOW} RETURNING k) SELECT count(*) FROM d",
        "0",
    ),
    "many matches": ("SELECT length(regexp_replace(repeat('ab', 200000), 'a', '', 'g'))", "200000"),
    "many words": (
        f"SELECT length(to_tsvector('english', {WORDS})) > 3000 FROM generate_series(1, 4000) g",
        "t",
    ),
    "many parts of a word": (
        f"SELECT length(to_tsvector('english', replace({WORDS}, ' ', '-'))) > 3000 FROM generate_series(1, 4000) g",
        "t",
    ),
    "many notifications": ("SELECT count(pg_notify('c', g::text)) FROM generate_series(1, 50000) g", "50000"),
    "many writes to a large object": (
        "SELECT count(lo_put(7, g, 'x')) FROM generate_series(1, 20000) g",
        "20000",
    ),
    "huge number with underscores": ("SELECT (repeat('1_', 5000000) || '1')::int", "22P02"),
    "huge literal with underscores": ("SELECT 1" + "_1" * 2_000_000, "42601"),
    "many escapes": ("SELECT length(E'" + r"\n" * 300_000 + "')", "300000"),
    "many Unicode escapes": ("SELECT length(U&'" + r"\0041" * 400_000 + "')", "400000"),
    "many quotes in a name": ('SELECT 1 AS "' + '""' * 1_000_000 + '"', "1"),
    "huge name": ("SELECT 1 AS " + "ä" * 2_000_000, "1"),
    "huge bit string": ("SELECT length(X'" + "f" * 1_000_000 + "')", "4000000"),
    "huge fraction": ("SELECT 0." + "1" * 3_000_000, "22003"),
    "many nested comments": ("SELECT 1 /*" + "/**/" * 300_000 + "*/", "1"),
    "many line comments": ("SELECT 'a'" + "--\n" * 1_000_000, "a"),
    "many lines in a routine": ("DO $$BEGIN" + "--\n" * 1_000_000 + "PERFORM 1 / 0; END$$", "22012"),
    "long list of keys": (f"DELETE FROM t WHERE k IN ({KEYS}) AND w = $$$$", None),
    "long list in a view": (f"CREATE VIEW v AS SELECT k IN ({KEYS}) FROM t", None),
    "long array of keys": (f"DELETE FROM t WHERE k = ANY ('{{{','.join([KEYS] * 8)}}}')", None),
    "long array of partition keys": (f"SELECT count(*) FROM hashed WHERE k = ANY ('{{{KEYS}}}')", "0"),
    "many statements in a routine": ("DO $$DECLARE a int; BEGIN RETURN; " + "a := 1;" * 4000 + "END$$", None),
    "full case mapping of a huge string": (
        "SELECT length(casefold(repeat('ẞ', 10000000) COLLATE pg_unicode_fast))",
        "20000000",
    ),
}


async def _longest_turn_s(sql: str, expected: str | None) -> float:
    session = await new_session()
    for statement in SETUP:
        await session.execute(statement)
    longest_s = 0.0
    running = asyncio.create_task(outcome(session, sql))
    while not running.done() or 0 < len(session.inbox.waiting) < int(expected):
        began_s = time.thread_time()
        await asyncio.sleep(0)
        longest_s = max(longest_s, time.thread_time() - began_s)
    result = running.result()
    assert (result.error or (result.rows[0][0] if result.rows else None)) == expected
    return longest_s


def _check_turns(sql: str, expected: str | None) -> None:
    gc.disable()  # The time of a collection depends on what other tests have left in memory.
    try:
        assert_fewer_steps(run_async(_longest_turn_s(sql, expected)), TURN_STEPS_MAX)
    finally:
        gc.enable()


@pytest.mark.slow
@pytest.mark.parametrize("name", STATEMENTS)
def test_statement_yields_to_the_event_loop_at_short_intervals(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for limit in ("MOMENT_S", "LEASEHOLDER_S"):  # The slow matches must exceed these on any machine.
        monkeypatch.setattr(match_time, limit, 0.002)
    _check_turns(*STATEMENTS[name])


@pytest.mark.slow
@pytest.mark.parametrize("padding", ["--\n" * 500_000, ", 1" * 40_000], ids=["comments", "tokens"])
def test_long_statement_is_audited_with_pauses(padding: str, capsys: pytest.CaptureFixture[str]) -> None:
    _check_turns(f"CREATE TABLE u AS SELECT ARRAY[1{padding}] AS last_word", None)
    assert regex.search(r"(?m)^audit: .*\] AS last_word$", capsys.readouterr().out)


def test_leaseholder_counts_all_of_its_work_on_a_huge_value() -> None:
    allowance = large_values.Allowance()
    allowance.steps = large_values.UNPAUSED_STEPS_MAX
    with pytest.raises(SqlError, match="too long for a leaseholder"):
        allowance.spend(large_values.UNPAUSED_STEPS_MAX + 1)


@pytest.mark.slow
def test_search_that_outlasts_a_turn_moves_to_a_worker_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(match_time, "MOMENT_S", 0.001)
    monkeypatch.setattr(match_time, "TURN_S", 0.002)
    with monkeypatch.context() as patch:
        patch.setattr(match_time, "MATCH_S_MAX", 60)
        _check_turns(f"SELECT {SLOW} FROM (SELECT repeat('a', 22) || '!' AS w OFFSET 0) s", "f")
    _check_turns(f"SELECT {SLOW} FROM (SELECT repeat('a', 60) || '!' AS w OFFSET 0) s", "54001")


@pytest.mark.parametrize("pattern", ["", "a*", "a*?", r"\b", "(?<=a)b|", "^a|b$", "|a", r"\w+|\B"])
def test_matches_that_are_found_in_groups_are_those_of_one_search(pattern: str) -> None:
    compiled = regex.compile(pattern)
    for text in ("", "a", "ab aab ba" * 12, "b aab" * 20):
        for start in range(min(3, len(text) + 1)):
            grouped = match_time.all_matches(compiled, text, start)
            assert [one.span() for one in grouped] == [one.span() for one in compiled.finditer(text, start)]


def test_long_like_pattern_is_matched_in_parts_with_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patterns, "COMPILED_CHARS_MAX", 2)
    for pattern in ("%a_b_a%", "a_b__%", "%_ab_b", "%a_a_b%b_a%", "ab_ab", "%___b_%"):
        plain = regex.compile(pattern.replace("%", ".*").replace("_", "."))
        for number in range(1, 512):
            text = f"{number:b}"[1:].replace("0", "a").replace("1", "b")
            assert patterns.like(text, pattern) == bool(plain.fullmatch(text))


def test_long_value_is_trimmed_and_translated_in_pieces_with_the_same_results(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(strings, "PIECE_LENGTH", 3)
    monkeypatch.setattr(large_values, "PIECE_LENGTH", 3)
    for number in range(1, 512):
        text = f"{number:b}"[1:]
        assert strings.translate(text, "01", "x") == "x" * text.count("0")
        for characters in ("", "0", "01", "2220"):
            assert strings.btrim(text, characters) == text.strip(characters)
            assert strings.ltrim(text, characters) == text.lstrip(characters)
            assert strings.rtrim(text.encode(), characters.encode()) == text.rstrip(characters).encode()


def test_normalizing_and_splitting_in_pieces_have_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(string, "PIECE_LENGTH", 1)
    for text in map("".join, itertools.product("e\u0301\u0323\u1100\u1161\u11a8\uff76\uff9e", repeat=3)):
        for form in ("NFC", "NFKC", "NFKD"):
            assert "".join(string._normalized_pieces(text, form)) == unicodedata.normalize(form, text)
    monkeypatch.setattr(strings, "CACHED_LENGTH_MAX", 0)
    monkeypatch.setattr(strings, "_SPLIT_AT_ONCE_MAX", 2)
    monkeypatch.setattr(extensions, "_COMPARISONS_AT_ONCE", 2)
    for text in map("".join, itertools.product("ab", repeat=7)):
        assert extensions._split(text, "AA") == text.split("aa")
        for delimiter, most in itertools.product(("a", "aa"), (-1, 1, 3)):
            assert strings._split(text, delimiter, most) == text.split(delimiter, most)


def test_full_case_mappings_in_chunks_have_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lettercase, "CACHED_LENGTH_MAX", 2)
    for text in map("".join, itertools.product("Σßİ' ", repeat=4)):
        for name in ("lower", "upper", "casefold"):
            assert lettercase.FULL_MAPPINGS[name](text) == getattr(text, name)()


def test_row_whose_filter_times_out_at_the_leaseholder_counts_as_matching_so_that_it_is_locked() -> None:
    def time_out(_: bytes) -> bool:
        raise match_time.too_slow()

    assert ReplicaReader(None, None, lambda program: time_out, None).matches(b"row", b"program")
