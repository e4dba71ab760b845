"""Fixtures for one shared node that uses TLS, with a role for each authentication method and the client certificates
that they need.
"""

from pathlib import Path
from urllib.parse import quote, urlencode

import pytest

from tests.support.server.security import RULES, TOKEN
from txndb.client import connect
from txndb.tls.authority import files_of, new_client, save
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster

ROLES = """
CREATE ROLE banned; CREATE USER carol; CREATE USER trusted SUPERUSER; CREATE USER ann PASSWORD 'sesame';
CREATE USER bob PASSWORD 'sesame' IN ROLE banned; CREATE USER twice PASSWORD 'sesame';
CREATE USER plain PASSWORD 'sesame'; CREATE USER old PASSWORD 'sesame' VALID UNTIL '2001-01-01';
CREATE ROLE locked SUPERUSER PASSWORD 'sesame'; CREATE USER watcher PASSWORD 'sesame' IN ROLE pg_monitor
"""


class Secured:
    def __init__(self, node):
        self.node = node
        self.certs: Path = node.keyring.directory

    def url(self, user="ann", password="sesame", cert=None, **more):
        given = {"user": user, "password": password, "connect_timeout": 20}
        given |= {"sslmode": "verify-full", "sslrootcert": self.certs / "ca.crt"}
        if cert:
            given |= {"sslcert": self.certs / f"{cert}.crt", "sslkey": self.certs / f"{cert}.key"}
        return f"postgresql://{self.node.info.sql}/defaultdb?{urlencode(given | more, quote_via=quote)}"

    def run(self, sql):
        with connect(self.node.url) as root:
            root.execute(sql)

    def log(self):
        return self.node.log_path.read_text()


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
