"""The log's line for a change of rights or of the schema, or for a statement that only superusers may run."""

from __future__ import annotations

import json

from txndb.sql.session.context import SessionContext
from txndb.sql.session.redaction import for_log


def audit_line(context: SessionContext, text: str) -> str:
    """Names are quoted as in JSON: none can end the line, or pass for another field."""
    user, role, database = map(
        json.dumps, (context.identity.login.name, context.info.user, context.info.database)
    )
    who = f"user={user} role={role} database={database} pid={context.info.backend_pid}"
    return f"audit: {who} statement: {for_log(text)}"
