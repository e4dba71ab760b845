"""Compiles generated Python source into functions, and caches the compiled code.

Encoders, decoders and expressions are generated for specific column types. Nodes, sessions and tables with the same
types generate the same source. Compiling it takes as long as running it a thousand times, so each source is compiled
once per process. Values that differ between uses are passed in through the function's globals.
"""

from __future__ import annotations

from functools import lru_cache
from types import CodeType
from typing import Any, Final

TEXTS_MAX: Final = 1024
TEXT_CHARS_MAX: Final = 8192
"""The longest source that is cached. Longer source, such as a list of thousands of values, is compiled each time."""


def define(source: str, scope: dict[str, Any], name: str) -> Any:
    """Execute `source` with `scope` as its globals, and return the function `name` that it defines.

    Source that is nested too deeply raises `SyntaxError`, `MemoryError` or `RecursionError`.
    """
    exec(_compiled(source) if len(source) <= TEXT_CHARS_MAX else _compile(source), scope)
    return scope.pop(name)  # In its own globals, it would be a reference cycle.


def _compile(source: str) -> CodeType:
    return compile(source, "<generated>", "exec")


_compiled = lru_cache(TEXTS_MAX)(_compile)
