"""IS JSON, and the test of WITH UNIQUE KEYS."""

from __future__ import annotations

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import PART_BYTES, Progress, pause
from txndb.sql.types.json.access import items, members, opening
from txndb.sql.types.json.text import check


def is_json(text: str, kind: str, needs_unique_keys: bool) -> bool:
    """Implement IS JSON. `kind` is SCALAR, ARRAY, OBJECT, or "" for any value."""
    try:
        check(text)
    except SqlError as error:
        if error.code != SqlState.INVALID_TEXT_REPRESENTATION:
            raise
        return False
    actual = {"{": "OBJECT", "[": "ARRAY"}.get(opening(text), "SCALAR")
    return kind in ("", actual) and (not needs_unique_keys or _has_unique_keys(text))


def check_unique_keys(text: str) -> str:
    if not _has_unique_keys(text):
        raise sql_error(SqlState.DUPLICATE_JSON_OBJECT_KEY_VALUE, "duplicate JSON object key value")
    return text


def _has_unique_keys(text: str) -> bool:
    """Whether no object in a valid JSON text repeats a key."""
    progress = Progress()
    pending = [text] if "{" in text and opening(text) != '"' else []
    while pending:
        container = pending.pop()
        pause(1 + len(container) // 256)
        keys = set()
        for key, value in members(container) if opening(container) == "{" else enumerate(items(container)):
            if key in keys:
                return False
            keys.add(key)
            progress.add(PART_BYTES)
            if value[0] in "[{" and "{" in value:
                pending.append(value)
    return True
