"""The shell's help on SQL agrees with the grammar."""

import re

import pytest

from txndb.exceptions import SqlError
from txndb.shell.sql_help import help_on, read_help, statement_names
from txndb.sql.parse.parser import parse_one
from txndb.sql.parse.tables import GRAMMAR

SAMPLES = {"query": "SELECT 1", "statement": "SELECT 1", "integer": "1", "type": "int", "operator": "="}


def expand(syntax, parts):
    """Return texts that together contain every alternative and every optional clause of a syntax."""
    alternatives = re.sub(r"\n(?! )", " | ", re.sub(r"\[(, |OR )?\.\.\.\]", "", syntax))
    return expand_group(iter(alternatives.split()), parts)


def expand_group(words, parts):
    finished, texts = [], [""]
    for word in words:
        if word in ("]", "}"):
            break
        if word == "|":
            finished, texts = finished + texts, [""]
            continue
        if word in ("[", "{"):
            first, *others = [""] * (word == "[") + expand_group(words, parts)
        else:
            first, *others = expand(parts[word], parts) if word in parts else [SAMPLES.get(word, word)]
        texts = [f"{text} {first}" for text in texts] + [f"{texts[0]} {other}" for other in others]
    return finished + texts


def test_every_form_in_the_help_parses():
    refused = []
    for topic in read_help().statements:
        for sql in expand(topic.syntax, read_help().parts | topic.parts):
            try:
                parse_one(sql)
            except SqlError as error:
                refused.append(f"{' '.join(sql.split())}: {error}")
    assert not refused, "\n".join(refused)


def test_every_kind_of_object_that_can_be_created_has_help():
    kinds = set(re.findall(r'"CREATE" (?:\[\w+\] )*"(\w+)"', GRAMMAR.read_text()))
    assert "TABLE" in kinds
    assert kinds <= {name.split()[1] for name in statement_names() if name.startswith("CREATE ")}


@pytest.mark.parametrize(
    ("text", "heading"),
    [
        ("Create  unique INDEX i", "CREATE INDEX"),
        ("drop table", "DROP"),
        ("trunc", "TRUNCATE"),
        ("end", "COMMIT, END"),
    ],
)
def test_statement_is_found_by_its_first_words(text, heading):
    assert help_on(text).splitlines()[0] == heading


def test_help_without_a_name_lists_all_statements():
    index = help_on("")
    assert all(name in index for name in statement_names())
