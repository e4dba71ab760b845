"""Audit log lines for changes of privileges or the schema, and for superuser-only statements."""

from __future__ import annotations

import json

from txndb.sql.session.context import SessionContext
from txndb.sql.session.shared.redaction import for_log


def audit_line(context: SessionContext, text: str, label: str = "audit") -> str:
    """Format an audit line. Names are quoted as in JSON, so that they cannot end the line or forge a field."""
    user, role, database = map(
        json.dumps, (context.identity.login.name, context.info.user, context.info.database)
    )
    session_fields = f"user={user} role={role} database={database} pid={context.info.backend_pid}"
    return f"{label}: {session_fields} statement: {for_log(text)}"
