"""Large JSON is parsed in chunks ("windows"), with the same results and errors as when it is parsed in one call."""

import json
from collections.abc import Callable
from contextvars import copy_context
from random import Random
from typing import Any

import pytest

from txndb.exceptions import SqlError
from txndb.sql.large_values import PAUSING, Pausing
from txndb.sql.types.json import access, scanning, text

pytestmark = pytest.mark.slow

SCALARS = (None, True, 0, -12, 10**25, 1.5, 1e30, "", "a", 'é"],\\', "x" * 30)


def _value(rng: Random, depth: int) -> Any:
    if not depth or rng.random() < 0.2:
        return rng.choice(SCALARS)
    members = [_value(rng, depth - 1) for _ in range(rng.randrange(5))]
    return (
        members if rng.random() < 0.5 else {rng.choice(("a", "b", "ab", "é", "")): each for each in members}
    )


def _document(rng: Random) -> str:
    """Return JSON with some duplicate keys. Half of the documents are damaged."""
    document = json.dumps(_value(rng, 3), indent=rng.choice((None, 1))).replace('"b"', '"a"')
    if rng.random() < 0.5:
        at = rng.randrange(len(document) + 1)
        document = document[:at] + rng.choice(("", *',:[]{}" 1e')) + document[at + rng.randrange(2) :]
    return document


def _outcome(function: Callable[[str], Any], document: str) -> Any:
    try:
        return function(document)
    except SqlError as error:
        return error.code


@pytest.mark.parametrize("window", [1, 7, 40])
def test_incremental_json_parsing_gives_the_same_results_for_any_chunk_size(
    window: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = Random(window)
    functions = (
        text.check,
        text.canonical,
        lambda document: text.dump(text.load(text.canonical(document))),
        lambda document: access.strip_json_nulls(text.check(document)),
    )
    cases = [(function, _document(rng)) for function in functions for _ in range(300)]
    expected = [_outcome(*case) for case in cases]
    monkeypatch.setattr(scanning, "WINDOW_LENGTH", window)
    monkeypatch.setattr(text, "WINDOW_LENGTH", window)
    monkeypatch.setattr(text, "CACHED_CHARACTERS_MAX", 0)
    monkeypatch.setattr(text, "LOADED_AT_ONCE_MAX", 0)
    assert [_outcome(*case) for case in cases] == expected


def test_small_documents_are_converted_in_c_with_the_same_results(monkeypatch):
    rng = Random(2)
    odd = (
        "-0",
        "-0.0",
        "1E+2",
        "1e400",
        "1e-30",
        "9" * 4400,
        r'"\u0000"',
        r'"\ud800"',
        r'"\ud83d\ude00\u001f\u007f\/"',
    )
    documents = [_document(rng).replace("-12", rng.choice(odd)) for _ in range(1500)]
    documents.append('"' + "".join(f"\\u{code:04x}" for code in range(1, 300)) + '"')
    fast = [_outcome(text.canonical, document) for document in documents]
    monkeypatch.setattr(text, "canonical_if_small", lambda document: None)
    assert fast == [_outcome(text.canonical, document) for document in documents]


def _parts(document):
    keys = [access.json_member(document, key) for key in ("a", "ab", "é", "", "missing")]
    return keys + [access.json_item(document, index) for index in (-5, -1, 0, 1, 4)]


def test_members_are_found_in_c_with_the_same_results(monkeypatch):
    rng = Random(3)
    odd = ("-0.0", "1e400", "9" * 4400, r'"\u0000"', r'"\ud800"', r'{"\ud800": 1, "\u0061": 2 }', "[ [ ] ]")
    documents = [f" {_document(rng)}\n".replace("-12", rng.choice(odd)) for _ in range(1500)]
    valid = [document for document in documents if _outcome(text.check, document) == document]
    fast = list(map(_parts, valid))
    assert sum(part is not None for parts in fast for part in parts) > 500
    monkeypatch.setattr(access, "split", lambda document: None)
    assert fast == list(map(_parts, valid))


def test_member_of_jsonb_is_the_canonical_text_of_its_value():
    rng = Random(4)
    for _ in range(500):
        members = {key: _value(rng, 3) for key in ("é", "ab", "a")}
        document = text.canonical(json.dumps(members, indent=1))
        array = text.canonical(json.dumps(list(members.values())))
        for index, (key, value) in enumerate(members.items()):
            expected = text.canonical(json.dumps(value))
            assert access.json_member(document, key) == access.item(array, index) == expected


@pytest.mark.quick
def test_short_document_is_split_once_for_all_its_members():
    document = text.canonical('{"a": [1], "b": 2}')
    assert text.split(document) is text.split(document)


@pytest.mark.quick
def test_long_document_is_split_in_one_call_only_where_nothing_can_pause(monkeypatch):
    monkeypatch.setattr(text, "CACHED_CHARACTERS_MAX", 0)
    monkeypatch.setattr(text, "LOADED_AT_ONCE_MAX", 0)
    assert text.split("[1, 2]") is None
    leaseholder = copy_context()
    leaseholder.run(PAUSING.set, Pausing.SKIPPED)
    assert list(map(bytes, leaseholder.run(text.split, "[1, 2]"))) == [b"1", b"2"]
