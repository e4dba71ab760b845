"""Fixtures for one shared node that uses TLS, with a role for each authentication method and the client certificates
that they need.
"""

import pytest

from tests.support.server.security import ROLES, RULES, TOKEN, Secured
from txndb.tls.authority import files_of, new_client, save
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster


@pytest.fixture(scope="session")
def secured(tmp_path_factory):
    home = tmp_path_factory.mktemp("secured")
    ring = Keyring(home / "certs")
    save(ring.directory, {"hba.conf": RULES.encode(), "monitoring.token": f"{TOKEN}\r\n".encode("utf-16")})
    for role in ("carol", "twice", "monitoring", "locked"):
        save(ring.directory, files_of(new_client(ring.authority, role, 1), role))
    save(ring.directory, files_of(new_client(ring.authority, "carol", -0.5), "expired"))
    other = Keyring(home / "other").authority
    save(ring.directory, files_of(new_client(other, "carol", 1), "foreign") | files_of(other, "other-ca"))
    with LocalCluster(home, 1, keyring=ring) as cluster:
        server = Secured(cluster.nodes[0])
        server.run(ROLES)
        yield server
    assert "Traceback" not in server.log()
    assert "sesame" not in server.log()
