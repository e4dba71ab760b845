"""The call of a user-defined function or procedure, as it appears in a bound expression or a plan."""

from __future__ import annotations

import msgspec

from txndb.primitives.datum import Datum
from txndb.sql.types.collations import Collation
from txndb.sql.types.context import EvalContext, call_as_stored
from txndb.sql.types.core import SqlType


class RoutineCall(msgspec.Struct, frozen=True, cache_hash=True):
    """A routine with the concrete types of one call. Compiled expressions call it with the input values."""

    function_id: int
    types: tuple[SqlType, ...]
    """The types of all parameters."""
    result: SqlType
    written: tuple[int, ...] = ()
    """For each output of a procedure, the position of its argument in the call, or -1 if it has none."""
    collation: Collation | None = None
    """The collation of the arguments, which the parameters and the local variables take."""
    function_version: int = 0
    """The database's option of that name if the routine counts as a stored definition, and otherwise 0."""
    is_lookup: bool = False
    """Whether it is a stable SQL function of one value, whose calls may share their query (`routines.shared_calls`)."""

    def __call__(self, ctx: EvalContext, *values: Datum) -> Datum:
        if self.function_version and not ctx.semantics.is_stored:
            return call_as_stored(self.function_version, self, ctx, *values)
        assert ctx.routines is not None
        return ctx.routines.call(self, values)
