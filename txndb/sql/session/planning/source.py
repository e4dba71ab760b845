"""A statement's text, normalized for the plan cache by turning its literals into parameters.

For example, `SELECT * FROM t WHERE id = 7` becomes `SELECT * FROM t WHERE id = $1`. The code calls this lifting the
literals.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Final

import msgspec

from txndb.datum import Datum
from txndb.errors import TxndbError, sql_error
from txndb.limits import PARAMETERS_MAX
from txndb.sql import types
from txndb.sql.binder.variables import Variables
from txndb.sql.executor.executable import Executable
from txndb.sql.large_values import (
    LONG_INPUT_LENGTH,
    must_be_interruptible,
)
from txndb.sql.parse import ast
from txndb.sql.parse.normalize import Lifted, Normalized, normalize
from txndb.sql.plan.physical import Plan
from txndb.sql.session.api import ColumnInfo
from txndb.sql.session.services import SqlServices
from txndb.sql.types.core import INT4, INT8, NUMERIC, TEXT, UNKNOWN, VARCHAR, SqlType
from txndb.sql.types.representations import ValueKind
from txndb.sqlstate import SqlState

_LITERAL_TYPES = {"int4": INT4, "int8": INT8, "numeric": NUMERIC, "unknown": None}


NORMALIZED_CHARS: Final = 2048
"""The longest text whose normalized form is cached."""


class Source(msgspec.Struct, eq=False):
    """A statement to plan, with the literals that were replaced by parameters in it.

    `text` is the normalized text, which the parser reads and which cached plans are looked up by.
    """

    text: str
    node: ast.Statement | None = None
    normalized: Normalized | None = None
    offset: int = 0
    literals: tuple[Lifted, ...] = ()
    empty: bool = False
    plan: Plan | None = None
    """The plan with which the statement last ran."""
    absent_params: int = 0
    """How many parameter numbers, from $1 up, have no value, so that using one is an error. This applies to the simple
    query protocol, which cannot supply parameters.
    """
    client_params: bool = False
    """Whether the client supplies the parameters, as in the extended protocol. Planning must then infer a type for
    each.
    """
    kinds: tuple[Hashable, ...] = ()
    param_types: tuple[SqlType | None, ...] = ()
    variables: Variables | None = None
    """For a statement inside a function, the function's variables. The function caches such a plan itself, so the
    node's plan cache is not used.
    """
    sql: str = ""
    """The client's original text, if literals in it were replaced by parameters."""
    described_columns: tuple[ColumnInfo, ...] | None = None
    """The result columns that were described to the client, if any."""
    batch_plan: tuple[object, int, Executable] | None = None
    """The cached plan for batching, as (catalog stamp, settings version, plan). It is valid while both match."""

    def values(
        self, executable: Executable, params: Sequence[Datum], env: types.EvalContext
    ) -> Sequence[Datum]:
        """Return the values for the plan's parameters: the client's, then the literals that were extracted from the
        text.

        String literals are parsed as the types that planning inferred. The statement's execution context must already
        exist, because a literal such as 'now' needs the statement's time.
        """
        if not self.literals:
            if len(params) < len(executable.param_types):
                raise sql_error(
                    SqlState.PROTOCOL_VIOLATION,
                    f"bind message supplies {len(params)} parameters, "
                    f"but the statement requires {len(executable.param_types)}",
                )
            return params
        values: list[Datum] = list(params)
        first = len(values)
        for i, literal in enumerate(self.literals):
            value: Datum = literal.value
            if literal.kind == "unknown":
                type_ = executable.param_types[first + i]
                if (
                    type_.kind != ValueKind.STR
                    or type_.typmod >= 0
                    or type_.oid not in (TEXT.oid, VARCHAR.oid, UNKNOWN.oid)
                ):
                    if len(value) > LONG_INPUT_LENGTH:
                        must_be_interruptible()
                    try:
                        value = types.parse_text(type_, value, env)
                    except TxndbError as error:
                        error.position = self.placeholder_position(i)
                        raise
            values.append(value)
        return values

    def fits(self, columns: tuple[ColumnInfo, ...] | None) -> bool:
        """Whether `columns` match the result columns that were described to the client. True if none were described."""
        described = self.described_columns
        return described is None or described is columns or described == columns

    def restore_literals(self, services: SqlServices) -> None:
        """Undo the replacement of literals by parameters, for this and later executions, because the planner needs
        their values.
        """
        with_literals = make_source(services, self.sql, lift=False)
        if len(self.sql) <= NORMALIZED_CHARS:
            services.normalized.put(self.sql, Normalized(self.sql, 0, ()))
        self.text = with_literals.text
        self.node = None
        self.normalized = None
        self.literals = ()
        self.absent_params = PARAMETERS_MAX
        self.kinds = ("absent",)
        self.param_types = ()

    def original_position(self, position: int) -> int:
        """Map a position in `text` to the position in the client's original text."""
        if self.normalized is not None:
            position = self.normalized.original_position(position)
        return position + self.offset

    def placeholder_position(self, index: int) -> int:
        """Return the position in `text` of the `$n` that replaced literal number `index`, for use in an error."""
        if self.normalized is None:
            return 0
        shift = 0
        for number, literal in enumerate(self.normalized.literals):
            position: int = literal.pos + shift
            if number == index:
                return position
            width = len(str(self.normalized.first + number)) + 1
            shift += width - (literal.end - literal.pos + 1)
        return 0


def make_source(services: SqlServices, sql: str, *, lift: bool) -> Source:
    """Return a `Source` for SQL text. With `lift`, its literals become parameters, so that statements that differ only
    in their constants share a plan.
    """
    if not lift:
        return Source(sql)
    normalized: Normalized | None = services.normalized.get(sql)
    if normalized is None:
        normalized = normalize(sql)
        if len(sql) <= NORMALIZED_CHARS:
            services.normalized.put(sql, normalized)
    source = Source(normalized.text)
    if normalized.literals:
        source.normalized = normalized
        source.literals = normalized.literals
        source.sql = sql
        source.absent_params = normalized.first - 1
        source.kinds = normalized.kinds
        source.param_types = (None,) * source.absent_params + tuple(
            [_LITERAL_TYPES[kind] for kind in source.kinds]
        )
    elif "$" in sql:
        source.absent_params = PARAMETERS_MAX
    if source.absent_params:
        source.kinds = ("absent", *source.kinds)
    return source
