"""The window functions."""

from __future__ import annotations

from typing import Final

from txndb.sql.functions.definition import WindowFunction
from txndb.sql.types.core import ANYCOMPATIBLE, ANYELEMENT, FLOAT8, INT4, INT8

BUILTINS: Final = (
    *(WindowFunction(name, (), INT8) for name in ("row_number", "rank", "dense_rank")),
    *(WindowFunction(name, (), FLOAT8) for name in ("percent_rank", "cume_dist")),
    WindowFunction("ntile", (INT4,), INT4),
    WindowFunction("lag", (ANYCOMPATIBLE, INT4, ANYCOMPATIBLE), ANYCOMPATIBLE, optional=2),
    WindowFunction("lead", (ANYCOMPATIBLE, INT4, ANYCOMPATIBLE), ANYCOMPATIBLE, optional=2),
    *(WindowFunction(name, (ANYELEMENT,), ANYELEMENT) for name in ("first_value", "last_value")),
    WindowFunction("nth_value", (ANYELEMENT, INT4), ANYELEMENT),
)
