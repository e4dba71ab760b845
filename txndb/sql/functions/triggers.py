"""The declarations of the built-in trigger functions, which `routines.built_in_triggers` implements."""

from __future__ import annotations

from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.types.core import TRIGGER

SUPPRESS_UPDATES: Final = "suppress_redundant_updates_trigger"
TRIGGER_FUNCTIONS: Final = ("tsvector_update_trigger", "tsvector_update_trigger_column", SUPPRESS_UPDATES)


def _outside_trigger() -> None:
    raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "trigger functions can only be called as triggers")


BUILTINS: Final[tuple[Builtin, ...]] = tuple(
    Function(name, (), TRIGGER, _outside_trigger, volatility="v", always_yields=name == SUPPRESS_UPDATES)
    for name in TRIGGER_FUNCTIONS
)
