"""Tests of `define`, which turns generated Python source into a function.

The source is compiled only once, but each resulting function has its own globals.
"""

from __future__ import annotations

import pytest

from txndb.encoding.generated import define

SOURCE = "def add(value): return value + more"


def test_generated_functions_with_the_same_source_share_code_but_not_globals() -> None:
    add_one, add_two = define(SOURCE, {"more": 1}, "add"), define(SOURCE, {"more": 2}, "add")
    assert (add_one(1), add_two(1)) == (2, 3)
    assert add_one.__code__ is add_two.__code__


def test_compiling_too_deeply_nested_source_fails_on_every_attempt() -> None:
    for _ in range(2):
        with pytest.raises((SyntaxError, MemoryError, RecursionError)):
            define(f"def deep(): return {'(' * 1000}1{')' * 1000}", {}, "deep")
