"""Audit log lines for changes of privileges or the schema, and for superuser-only statements."""

from __future__ import annotations

import json

from txndb.sql.session.context import SessionContext
from txndb.sql.session.shared.redaction import whole_for_log


async def audit_line(context: SessionContext, *texts: str, label: str = "audit") -> str:
    """Format an audit line. Names are quoted as in JSON, so that they cannot end the line or forge a field.

    A cancel request may interrupt this, so it must precede any effect that a rollback would not undo.
    """
    user, role, database = map(
        json.dumps, (context.identity.login.name, context.info.user, context.info.database)
    )
    session_fields = f"user={user} role={role} database={database} pid={context.info.backend_pid}"
    statement = " ; ".join([await whole_for_log(text) for text in texts])
    return f"{label}: {session_fields} statement: {statement}"
