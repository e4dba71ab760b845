"""Sets up a node's access control from `--certs`, `--hba` and `--insecure`."""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from txndb.errors import best_effort
from txndb.server.access.authenticator import Authenticator
from txndb.server.access.reloading import ReloadingFile
from txndb.server.access.rules import default_rules, read_rules
from txndb.server.config import ServerConfig

if TYPE_CHECKING:
    from txndb.cluster.node import Node
    from txndb.server.access.certificates import Certificates


class Access:
    """A node's TLS certificates and pg_hba.conf rules.

    They are loaded at the very beginning of start-up, so that a bad file stops the node before it creates anything.
    """

    def __init__(self, config: ServerConfig, event: Callable[[str], None]) -> None:
        self._event = event
        self._guarded = bool(config.certs or config.hba)
        self.certificates: Callable[[], Certificates] | None = None
        self._reloads: list[Callable[[], str]] = []
        if config.certs is not None:
            from txndb.server.access.certificates import watch_certificates

            certificates = watch_certificates(config.certs, event)
            self.certificates = certificates.now
            self._reloads.append(certificates.reload)
        if hba := config.hba:
            rules = ReloadingFile("rules", [hba], lambda: read_rules(hba), event)
            self._rules = rules.now
            self._reloads.append(rules.reload)
        else:
            self._rules = default_rules(secured=bool(config.certs), trust_remote=config.insecure).copy

    def reload(self) -> list[str]:
        """Read the files again, and return the problems with them."""
        return [problem for reload in self._reloads if (problem := reload())]

    def authenticator(self, node: Node) -> Authenticator:
        return Authenticator(
            self._rules,
            node.sql.find_login,
            self._event,
            node.cluster_id,
            logs_successes=self._guarded,
            find_last_known=node.sql.find_last_known_login,
        )

    def metrics(self, authenticator: Authenticator) -> dict[str, float]:
        left_s = self.certificates().expires_s - time.time() if self.certificates else float("inf")
        return {
            "txndb_logins_refused_total": float(authenticator.refusals),
            "txndb_certificate_seconds_left": left_s,
        }

    async def log_password_hint(self, authenticator: Authenticator, address: str) -> None:
        """Log how to set root's first password, if it has none."""
        address = re.sub(r"^(0\.0\.0\.0|\[::\])", socket.gethostname(), address)
        with best_effort():  # Without a quorum the password could not be set anyway.
            root = await authenticator.find("root")
            if root is not None and root.verifier is None:
                self._event(
                    "root has no password yet. On the machine with the CA key, run: txndb cert client root; txndb sql "
                    f"'txndb://root@{address}?sslmode=verify-ca&sslrootcert=certs/ca.crt"
                    "&sslcert=certs/client.root.crt&sslkey=certs/client.root.key' -e '\\password'"
                )
