"""ON_ERROR ignore, with which COPY FROM skips the rows whose values their types or domains reject."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.copy.insertion import stored_cells
from txndb.sql.copy.rows import BadRow, RowBuffer, quote_for_context
from txndb.sql.executor.codegen import Codegen, Row, batch_project
from txndb.sql.executor.context import ExecContext
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Col, columns_of
from txndb.sql.plan.physical import InsertPlan
from txndb.sql.session.session import Session
from txndb.sql.types import format_text
from txndb.sql.types.textio import INPUT_ERRORS


class RowSkipper:
    """Finds, counts and reports the bad rows of one COPY."""

    def __init__(
        self, session: Session, options: ast.CopyOptions, plan: InsertPlan, names: Sequence[str]
    ) -> None:
        self._session = session
        self._options = options
        self._names = names
        self._count = 0
        self._domain_checks = [
            (column, batch_project(Codegen({column.id: column.id}, 0), [cell]))
            for cell in stored_cells(plan)
            if not isinstance(cell, Col)
            for column in columns_of(cell).values()
        ]

    async def good_rows(self, batch: RowBuffer, count: int, x: ExecContext) -> list[int]:
        """Return the indexes of the good ones among a batch's first `count` rows. Raise 22P02 beyond REJECT_LIMIT."""
        good = []
        for at, row in enumerate(batch.rows[:count]):
            bad = row if isinstance(row, BadRow) else await self._violation(row, x)
            if bad is None:
                good.append(at)
                continue
            self._count += 1
            if self._options.log_verbosity == "verbose":
                value = "null input" if bad.field is None else quote_for_context(bad.field)
                place = f'at line {batch.line_of(at)} for column "{bad.column}"'
                self._notice(f"skipping row due to data type incompatibility {place}: {value}")
            if 0 < (limit := self._options.reject_limit) < self._count:
                message = f"skipped more than REJECT_LIMIT ({limit}) rows due to data type incompatibility"
                error = sql_error(SqlState.INVALID_TEXT_REPRESENTATION, message)
                error.context = batch.context_of(at)
                raise error
        return good

    async def _violation(self, row: Row, x: ExecContext) -> BadRow | None:
        for column, check in self._domain_checks:
            if self._options.default is not None and row[len(self._names) + column.id]:
                continue
            try:
                await x.call(check, [row])
            except SqlError as error:
                if not error.code.startswith(INPUT_ERRORS):
                    raise
                value = row[column.id]
                return BadRow(
                    self._names[column.id], None if value is None else format_text(column.type, value, x.env)
                )
        return None

    def report(self) -> None:
        if self._count and self._options.log_verbosity != "silent":
            rows = "1 row was" if self._count == 1 else f"{self._count} rows were"
            self._notice(f"{rows} skipped due to data type incompatibility")

    def _notice(self, message: str) -> None:
        self._session.notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, message, may_refuse=True)
