"""Tells from the text of a request what it may have done, for when its answer is lost.

A statement counts as harmless only if it is known to be. A query is harmless if it calls only common built-in
functions. The functions that a view, a policy or an operator calls are not visible here.
"""

from __future__ import annotations

from typing import Final

from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.lexical import without_comments
from txndb.text.scripts import split_script

_BEGINS: Final = DeferredPattern(r"(?:begin|start)\b")
_COMMITS: Final = DeferredPattern(r"(?:commit|end|prepare\s+transaction)\b")
_ROLLS_BACK: Final = DeferredPattern(
    r"(?:rollback|abort)(?:\s+(?:work|transaction))?(?:\s+and\s+no\s+chain)?\s*"
)
_QUERY: Final = DeferredPattern(r"[\s(]*+(?:select|values|table|with|explain|declare)\b")
_NEVER_WRITES: Final = DeferredPattern(
    r"(?!(?:re)?set\s+cluster\b)"
    r"(?:show|set|reset|discard|listen|unlisten|prepare|deallocate|fetch|move|close|savepoint|release|rollback|abort"
    r"|begin|start|commit|end)\b"
)
_COPY_OUT: Final = DeferredPattern(r"(?s)copy\s*+(?:\((?P<query>.*)\)\s*+|[^(].*?)\bto\s++stdout\b")
_WRITE_IN_QUERY: Final = DeferredPattern(
    r"\b(?:insert|(?<!for )(?<!key )update|delete|merge|into|create|execute)\b"
)
_CALL: Final = DeferredPattern(r"(?<![\w.$'])([\w.$']++)\s*+\(")
_MAKES_STATE: Final = DeferredPattern(
    r"^(?:set(?!\s+(?:local|transaction|constraints|cluster)\b)|listen|prepare|declare|execute|call|do)\b"
    r"|\b(?:set_config|setseed|pg_(?:try_)?advisory_lock(?:_shared)?|pg_temp)\b"
    r"|\b(?:create|replace|local|global|into)\s+temp(?:orary)?\b"
)
_BEFORE_PARENTHESES: Final = """all and any array as between by case cast distinct else except exists explain filter
    from group having in intersect join lateral like limit materialized not offset on or over row select some then union
    using values when where"""
_HARMLESS_FUNCTIONS: Final = """abs array_agg avg bool_and bool_or ceil char clock_timestamp coalesce concat count
    current_database current_setting date_trunc decimal dense_rank extract floor generate_series greatest json_agg
    jsonb_agg lag lead least left length lower max min now nullif numeric pg_backend_pid pg_cancel_backend
    pg_sleep pg_terminate_backend random rank repeat
    replace right round row_number string_agg substr substring sum to_char trim unnest upper varchar version"""
_HARMLESS_CALLS: Final = frozenset(f"{_BEFORE_PARENTHESES} {_HARMLESS_FUNCTIONS}".split())


def may_commit(sql: str, *, in_transaction: bool) -> bool:
    """Return whether a request can commit a write. `in_transaction` tells whether a transaction is open before it."""
    for statement in _statements(sql):
        if _COMMITS.match(statement):
            return True
        if _BEGINS.match(statement):
            in_transaction = True
        elif _ROLLS_BACK.fullmatch(statement):
            in_transaction = False
        elif not in_transaction and _may_write(statement):
            return True
    return False


def may_write(sql: str) -> bool:
    """Return whether a request can change the database."""
    return any(map(_may_write, _statements(sql)))


def may_make_state(sql: str) -> bool:
    """Return whether a request can give its session state, such as a setting or a temporary table."""
    return any(
        _MAKES_STATE.search(statement) or (_QUERY.match(statement) and _calls_unknown_function(statement))
        for statement in _statements(sql)
    )


def is_copy_out(sql: str) -> bool:
    """Return whether a request is a COPY … TO STDOUT."""
    return any(map(_COPY_OUT.match, _statements(sql)))


def _statements(sql: str) -> list[str]:
    return [without_comments(statement, empty_quotes=True).lower() for statement in split_script(sql)]


def _may_write(statement: str) -> bool:
    if copy := _COPY_OUT.match(statement):
        return copy["query"] is not None and _may_write(copy["query"])
    if _QUERY.match(statement):
        return bool(_WRITE_IN_QUERY.search(statement)) or _calls_unknown_function(statement)
    return not _NEVER_WRITES.match(statement)


def _calls_unknown_function(statement: str) -> bool:
    return any(
        call[1].removeprefix("pg_catalog.") not in _HARMLESS_CALLS for call in _CALL.finditer(statement)
    )
