"""Server, shell and driver agree on what a word is."""

import re
import string

from txndb import lexical
from txndb.client.placeholders import call_of, convert
from txndb.shell.statements import spans


def test_the_classes_hold_what_they_say():
    beyond = "\x80ä€\u0941\uffff\U0010ffff"
    everything = "".join(map(chr, range(128))) + beyond
    letters = {*string.ascii_letters, "_", *beyond}
    assert set(re.findall(lexical.LETTER, everything)) == letters
    assert set(re.findall(lexical.LETTER_OR_DIGIT, everything)) == {*letters, *string.digits}
    assert set(re.findall(lexical.IN_WORD, everything)) == {*letters, *string.digits, "$"}


def test_the_shell_ends_statements_where_the_server_does():
    for first in ("SELECT $körper$a;b$körper$", "SELECT 1 AS in€$a$"):
        assert spans(f"{first}; SELECT $a$")[0] == [(0, len(first))]


def test_the_driver_finds_placeholders_outside_quotes_only():
    assert convert("SELECT $körper$?$körper$, ?", "qmark")[0] == "SELECT $körper$?$körper$, $1"
    assert convert("SELECT x$a$, ?, y$a$", "qmark")[0] == "SELECT x$a$, $1, y$a$"
    assert call_of("सूची", 1) == "SELECT * FROM सूची(?)"
