"""The protocol extension by which a node tells its client whether a new session could replace the current one.

A client asks for it with the start-up option `REPORT_OPTION`. The node then sends the ParameterStatus `STATE_PARAMETER`
at login, and before each ReadyForQuery at which its value has changed. So the client always has the state after the
last request that was answered. Other servers decline the option and report nothing.

The value is a comma-separated list of `LASTING`, `UNCOMMITTED` and `name=value` for each of `MODE_SETTINGS` that the
session has changed. It is empty if the session has no state.
"""

from __future__ import annotations

from typing import Final

REPORT_OPTION: Final = "_pq_.txndb_session_state"
STATE_PARAMETER: Final = "txndb.session_state"
LASTING: Final = "lasting"
"""The session has state that a rollback would not remove."""
UNCOMMITTED: Final = "uncommitted"
"""The open transaction may give the session state if it commits."""
MODE_SETTINGS: Final = (
    "default_transaction_isolation",
    "default_transaction_read_only",
    "default_transaction_deferrable",
)
"""These are listed with their values, because the driver sets them itself, and does so again in a new session."""
