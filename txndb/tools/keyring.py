"""Creates throwaway TLS certificates and a file of authentication rules for a demo or test cluster."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Final

from txndb.server.access.certificates import Certificates
from txndb.tls.authority import files_of, new_authority, new_client, new_node, save
from txndb.tls.files import as_pem

DAYS: Final = 365


class Keyring:
    """Creates a CA and the node and client certificates for one cluster, in a directory.

    `options` holds the flags that make `txndb start` use them, `parameters` the connection parameters for the user
    root, and `monitoring` a TLS context for requests to the nodes' HTTPS endpoints.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory = directory.absolute()
        self.authority = authority = new_authority(DAYS)
        monitoring = new_client(authority, "monitoring", DAYS)
        save(
            directory, {"ca.crt": as_pem(authority.chain), "hba.conf": b"hostssl all all all cert-or-scram\n"}
        )
        save(directory, files_of(new_node(authority, (), DAYS), "node"))
        save(directory, files_of(new_client(authority, "root", DAYS), "client.root"))
        self.options = ("--certs", str(directory), "--hba", str(directory / "hba.conf"))
        # Host names are not verified: addresses are not known yet, and this CA signs no other server's certificate.
        self.parameters = {
            "sslmode": "verify-ca",
            "sslrootcert": str(directory / "ca.crt"),
            "sslcert": str(directory / "client.root.crt"),
            "sslkey": str(directory / "client.root.key"),
        }
        self.monitoring = ssl.create_default_context(cafile=directory / "ca.crt")
        self.monitoring.check_hostname = False
        monitoring.load_into(self.monitoring)

    def certificates(self) -> Certificates:
        """Return the node certificates, with which a tool can call nodes as a peer."""
        return Certificates(self.directory)
