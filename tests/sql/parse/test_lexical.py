"""All code that scans SQL text agrees on where words, strings and comments begin and end.

This covers the lexer, query normalization, log redaction, the SQL shell and the Python driver.
"""

import asyncio
import re
import string
from random import Random

import pytest

from tests.support.fuzz.budget import seeds
from txndb.client.placeholders import call_of, convert
from txndb.sql.parse import normalize, scan, tokenize
from txndb.sql.parse.runs import REPEATS_MAX
from txndb.sql.session.shared.redaction import UNINTERRUPTED_CHARS_MAX, fingerprint, for_log, whole_for_log
from txndb.text import lexical
from txndb.text.statements import copies_in, copies_out, spans


def test_character_classes_match_the_expected_characters():
    beyond = "\x80ä€\u0941\uffff\U0010ffff"
    everything = "".join(map(chr, range(128))) + beyond
    letters = {*string.ascii_letters, "_", *beyond}
    assert set(re.findall(lexical.LETTER, everything)) == letters
    assert set(re.findall(lexical.LETTER_OR_DIGIT, everything)) == {*letters, *string.digits}
    assert set(re.findall(lexical.IN_WORD, everything)) == {*letters, *string.digits, "$"}


def test_sql_shell_finds_the_same_statement_boundaries_as_the_server():
    for first in ("SELECT $körper$a;b$körper$", "SELECT 1 AS in€$a$"):
        assert spans(f"{first}; SELECT $a$")[0] == [(0, len(first))]


def test_the_driver_finds_placeholders_outside_quotes_only():
    assert convert("SELECT $körper$?$körper$, ?", "qmark")[0] == "SELECT $körper$?$körper$, $1"
    assert convert("SELECT x$a$, ?, y$a$", "qmark")[0] == "SELECT x$a$, $1, y$a$"
    assert call_of("सूची", 1) == "SELECT * FROM सूची(?)"


STATEMENTS = (
    "DELETE FROM t WHERE state <> STRING AND id = 1 AND n - - 2.5e1 > .5 RETURNING id",
    "SELECT STRING , NAME , STRING :: interval day FROM t WHERE STRING NOT BETWEEN a AND $1 LIMIT 1",
    "SELECT STRING AS NAME , 2 * 3 / 4 INTO u FROM t",
    "INSERT INTO t . NAME VALUES ( STRING , $1 , ARRAY [ 1 , 2 ] ) , ( STRING || STRING , date STRING )",
    "SELECT a + 1 FROM t WHERE b IN ( STRING , 7 ) GROUP BY a + 1 ORDER BY 1",
    "COPY NAME FROM STDIN ( NULL STRING )",
    "COPY ( SELECT STRING FROM stdin ) TO STDOUT",
    "CREATE FUNCTION f ( ) RETURNS text BEGIN ATOMIC SELECT STRING ; END",
    "ALTER ROLE u PASSWORD secret",
    "SHOW BACKUPS IN STRING WITH encryption_passphrase = secret",
)
CHOICES = {
    "STRING": (
        *("''", "'secret'", "'it''s; -- secret ?'", "'/* %s from stdin'", "'\\'", "'a' -- it's\n'secret'"),
        *(
            "E'\\'; secret'",
            "e'a'\n'\\'; secret ?'",
            "$$'; secret$$",
            "$a$ $$ -- $a$",
            "U&'a'\n'b'",
            "B'1'\r'0'",
        ),
    ),
    "NAME": ("e", "a$b$", '"it\'s"', '"a""; --"', '"/* ?"'),
}
REMARKS = (
    *["'", "''", '"', "\\", ";", "?", "%s", "%(", "$$", "$a$", "E'", "--", "7", "secret", "into", "é"],
    "-" * 72,
    " to stdout ",
    " ",
)


def _separator(random: Random) -> str:
    parts = []
    for _ in range(random.randint(1, 3)):
        remark = "".join(random.choices(REMARKS, k=random.randrange(4)))
        comments = (f"--{remark}\n", f"--/*{remark}\r", f"/*{remark}*/", f"/*/*{remark}*/\n{remark}**/")
        parts.append(random.choice((" ", "\n", "\t\f", "\r\n", *comments)))
    return "".join(parts)


def _tokens(sql: str) -> list[tuple[str, str]]:
    return [(token.kind, token.value) for token in tokenize(sql)]


def _logged_as_long(sql: str) -> str:
    return asyncio.run(whole_for_log(sql + " " * UNINTERRUPTED_CHARS_MAX))


def test_long_tokens_are_masked_like_short_ones():
    secret = "secret" * 100
    for written in (f"'{secret}'", f"$${secret}$$", f'"{secret}"', secret, f"/*{secret}*/ secret"):
        assert _logged_as_long(f"ALTER ROLE u PASSWORD {written}") == "ALTER ROLE u PASSWORD ?"
    assert _logged_as_long(f"CALL p('{secret}'/**/)") == "CALL p(??)"
    assert _logged_as_long("DROP TABLE " + "T" * 600) == f'DROP TABLE "{"t" * 63}"'


@pytest.mark.slow
@pytest.mark.parametrize("count", [REPEATS_MAX - 1, REPEATS_MAX, REPEATS_MAX + 1])
def test_token_that_is_scanned_in_pieces_keeps_its_value(count):
    for written, token in (
        ("'a" + "''" * count + "'", ("STRING", "a" + "'" * count)),
        ("E'" + "''" * count + "'", ("STRING", "'" * count)),
        ("'a'" + "--\n" * count + "'b'", ("STRING", "ab")),
        ("X'" + "01" * count + "'", ("BITSTRING", "00000001" * count)),
        ('"' + '""' * count + '"', ("IDENT", '"' * 63)),
        ("--\n" * count + "a1", ("IDENT", "a1")),
    ):
        assert _tokens(written) == [token, ("EOF", "")]
        assert normalize(f"SELECT {written}").values in ((), token[1:])
    assert normalize("SELECT " + "a1," * count + "a1").values == ()


@pytest.mark.fuzz
@pytest.mark.parametrize("statement", STATEMENTS)
def test_comments_and_whitespace_between_tokens_have_no_effect(statement):
    for seed in seeds(40):
        random = Random(seed)
        words = [random.choice(CHOICES.get(word, [word])) for word in statement.split()]
        plain = " ".join(words)
        start = _separator(random)
        # A minus sign directly before a line comment would become part of it.
        sql = start + "".join(word + " " * (word == "-") + _separator(random) for word in words)

        assert _tokens(sql) == _tokens(plain), sql
        assert [sql[t.start : t.end] for t in scan(sql) if t.kind not in ("SPACE", "COMMENT")] == words, sql
        assert _tokens(normalize(sql).text) == _tokens(normalize(plain).text), sql
        assert normalize(sql).values == normalize(plain).values, sql
        assert fingerprint(sql) == fingerprint(plain), sql
        assert "secret" not in for_log(sql), sql
        assert "secret" not in _logged_as_long(sql), sql
        assert _logged_as_long(plain) == for_log(plain), sql
        assert spans(sql + ";") == ([(len(start), len(sql))], len(sql) + 1), sql
        assert copies_in(sql) == ("STDIN" in words), sql
        assert copies_out(sql) == ("STDOUT" in words), sql
        for style, placeholder in (
            ("qmark", "?"),
            ("pyformat", "%s"),
            ("pyformat", "%(a)s"),
            ("pyformat", "?"),
        ):
            assert convert(sql.replace("$1", placeholder), style)[0] == sql, sql
