"""The fields of an error under the names that libpq and psycopg give them."""

from __future__ import annotations

from typing import NamedTuple


class Diagnostics(NamedTuple):
    """The value of `Error.diag`. A field that the error lacks is None."""

    severity: str | None
    severity_nonlocalized: str | None
    sqlstate: str | None
    message_primary: str | None
    message_detail: str | None
    message_hint: str | None
    statement_position: str | None
    internal_position: str | None
    internal_query: str | None
    context: str | None
    schema_name: str | None
    table_name: str | None
    column_name: str | None
    datatype_name: str | None
    constraint_name: str | None
    source_file: str | None
    source_line: str | None
    source_function: str | None

    @staticmethod
    def of(fields: dict[str, str]) -> Diagnostics:
        """Convert the fields of an ErrorResponse, whose keys are the protocol's one-letter codes."""
        return Diagnostics(*(fields.get(code) or None for code in "SVCMDHPpqWstcdnFLR"))
