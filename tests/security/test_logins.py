"""Real clients log in to a node with TLS, using valid and invalid credentials."""

import asyncio
import os
import shutil
import socket
import ssl
import subprocess
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
import pytest
import sqlalchemy
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from tests.support.pgwire.serving import serving
from tests.support.server.security import RULES
from txndb import aio, client
from txndb.cluster.members.addresses import parse_address
from txndb.pgwire import frontend
from txndb.shell.cli import main
from txndb.tls.authority import files_of, new_client, new_node, save
from txndb.tls.files import CertificateChain, read_certificates

pytestmark = pytest.mark.process
drivers = pytest.mark.parametrize("driver", [client, psycopg], ids=["own", "psycopg"])
JDBC = Path("/usr/share/java/postgresql.jar")


def logged_in_user(url, driver=client):
    with driver.connect(url) as conn:
        return conn.execute("SELECT current_user").fetchone()[0]


@drivers
@pytest.mark.parametrize(
    ("given", "logged"),
    [
        *[
            ({"sslmode": mode}, "on method=scram-sha-256-plus")
            for mode in ("allow", "prefer", "require", "verify-ca")
        ],
        ({"channel_binding": "require", "sslnegotiation": "direct"}, "on method=scram-sha-256-plus"),
        ({"channel_binding": "disable", "ssl_max_protocol_version": "TLSv1.2"}, "on method=scram-sha-256"),
        ({"user": "carol", "cert": "carol"}, "on method=cert"),
        ({"user": "twice", "cert": "twice"}, "on method=scram-sha-256-plus"),
        ({"user": "plain", "sslmode": "prefer"}, "off method=scram-sha-256"),
        ({"user": "trusted", "sslmode": "disable"}, "off method=trust"),
    ],
)
def test_valid_login_succeeds_and_its_authentication_method_is_logged(secured, driver, given, logged):
    user, before = given.get("user", "ann"), len(secured.log())
    with driver.connect(secured.url(**given)) as conn:
        current_user, pid = conn.execute("SELECT current_user, pg_backend_pid()").fetchone()
    assert current_user == user
    assert secured.log()[before:].count(
        f'login port=sql user="{user}" database="defaultdb" host=127.0.0.1 tls={logged} pid={pid}\n'
    )


@drivers
@pytest.mark.parametrize(
    ("given", "sqlstate", "words"),
    [
        ({"password": "wrong"}, "28P01", "password authentication failed"),
        ({"user": "nobody"}, "28P01", "password authentication failed"),
        ({"user": "old"}, "28P01", "password authentication failed"),
        ({"user": "root", "cert": "carol"}, "28P01", "password authentication failed"),
        ({"user": "locked"}, "28000", "not permitted to log in"),
        ({"user": "bob"}, "28000", "pg_hba.conf rejects"),
        ({"sslmode": "disable"}, "28000", "no pg_hba.conf entry .* no encryption"),
        ({"user": "carol"}, "28000", "requires a valid client certificate"),
        ({"user": "twice"}, "28000", "requires a valid client certificate"),
        ({"user": "carol", "cert": "twice"}, "28000", "certificate authentication failed"),
        ({"user": "carol", "cert": "foreign"}, "08006", "unknown ca"),
        ({"user": "carol", "cert": "expired"}, "08006", "certificate expired"),
        ({"user": "trusted", "channel_binding": "require"}, "28000", "channel.binding"),
        ({"host": "other.invalid", "hostaddr": "127.0.0.1"}, "08001", "match"),
    ],
)
def test_invalid_login_fails_with_the_right_error(secured, driver, given, sqlstate, words):
    with pytest.raises(driver.Error, match=words) as refusal:
        logged_in_user(secured.url(**given), driver)
    assert driver is psycopg or refusal.value.sqlstate == sqlstate


def test_the_driver_refuses_servers_it_cannot_trust(secured):
    with pytest.raises(client.OperationalError, match="certificate verify failed"):
        logged_in_user(secured.url(sslrootcert=secured.certs / "other-ca.crt"))
    with pytest.raises(client.InterfaceError, match="cannot read"):
        logged_in_user(secured.url(sslrootcert=secured.certs / "missing"))
    with serving() as plain, pytest.raises(client.OperationalError, match="has no TLS"):
        logged_in_user(f"{plain.url}?sslmode=require")


def test_driver_rereads_changed_certificate_key_and_crl_files(secured, tmp_path):
    authority = secured.node.keyring.authority
    url = secured.url("carol", "", tmp_path / "own", sslpassword="lock", sslcrl=tmp_path / "crl")
    now, day = datetime.now(UTC), timedelta(1)
    revoked = x509.CertificateRevocationListBuilder(authority.chain[0].subject, now - day, now + day)
    save(tmp_path, {"crl": revoked.sign(authority.key, SHA256()).public_bytes(Encoding.PEM)})
    save(tmp_path, files_of(new_client(authority, "carol", -0.5), "own"))
    with pytest.raises(client.OperationalError, match="expired"):
        logged_in_user(url)
    renewed = new_client(authority, "carol", 1)
    locked = renewed.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"lock"))
    save(tmp_path, files_of(renewed, "own") | {"own.key": locked})
    assert logged_in_user(url) == "carol"
    serial = read_certificates(secured.certs / "node.crt")[0].serial_number
    revoked = revoked.add_revoked_certificate(x509.RevokedCertificateBuilder(serial, now - day).build())
    save(tmp_path, {"crl": revoked.sign(authority.key, SHA256()).public_bytes(Encoding.PEM)})
    with pytest.raises(client.OperationalError, match="revoked"):
        logged_in_user(url)


@pytest.mark.slow
def test_unicode_passwords_are_normalized_the_same_way_as_in_libpq(secured):
    secured.run("CREATE USER intl")
    for password in ("ﬁ\u00ad\u1680x", "ﬁ😀"):
        secured.run(f"ALTER USER intl PASSWORD '{password}'")
        assert (
            logged_in_user(secured.url("intl", password))
            == logged_in_user(secured.url("intl", password), psycopg)
            == "intl"
        )


def test_repeated_login_failures_are_throttled(secured):
    began = time.monotonic()
    for _ in range(5):
        with pytest.raises(client.OperationalError):
            logged_in_user(secured.url("forgetful"))
    assert time.monotonic() - began >= 0.375


@pytest.mark.slow
def test_large_values_cancellation_and_notifications_work_over_tls(secured):
    async def scenario():
        async with asyncio.timeout(60), await aio.connect(secured.url(), autocommit=True) as conn:
            large = os.urandom(1_500_000)
            assert await (await conn.execute("SELECT %s", (large,))).fetchall() == [(large,)]
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(conn.execute("SELECT pg_sleep(100)"), 0.05)
            assert not conn.lost
            await conn.execute("LISTEN news")
            secured.run("NOTIFY news, 'x'")
            assert [one.payload for one in await conn.notifications(20)] == ["x"]

    asyncio.run(scenario())


def test_sqlalchemy_connects_over_tls(secured):
    engine = sqlalchemy.create_engine(secured.node.url.replace("postgresql", "txndb", 1))
    with engine.connect() as conn:
        assert conn.exec_driver_sql("SELECT current_user").scalar() == "root"
    engine.dispose()


@pytest.mark.slow
def test_password_set_in_the_shell_works_for_the_backup_command(secured, tmp_path):
    assert "root has no password yet" in secured.log()
    secured.run('CREATE USER "O""Hara" SUPERUSER')
    run, url = CliRunner().invoke, secured.url('O"Hara', "")
    assert run(main, ["sql", secured.node.url, "-e", '\\password "O""Hara"'], "\ufeffit's\r\n").exit_code == 0
    assert "asks for a password" in run(main, ["sql", url, "-e", "SELECT 1"]).output
    done = run(main, ["backup", "create", str(tmp_path)], env={"PGPASSWORD": "it's", "TXNDB_URL": url})
    assert done.exit_code == 0, done.output


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("psql"), reason="needs psql")
def test_psql_logs_in_with_channel_binding(secured):
    for password, code in (("wrong", 2), ("sesame", 0)):
        url = secured.url(password=password, channel_binding="require")
        assert subprocess.run(["psql", "-Xw", url, "-c", "SELECT 1"], timeout=30).returncode == code


@pytest.mark.slow
@pytest.mark.skipif(
    not (JDBC.exists() and shutil.which("javac")), reason="needs a JDK and libpostgresql-jdbc-java"
)
def test_jdbc_logs_in_with_a_password_or_a_certificate(secured, tmp_path):
    carol = CertificateChain.read(secured.certs / "carol.crt", secured.certs / "carol.key")
    save(tmp_path, {"carol.pk8": carol.key_bytes(Encoding.DER)})
    urls = (
        secured.url(password="wrong"),
        secured.url(),
        secured.url("carol", "", "carol", sslkey=tmp_path / "carol.pk8"),
    )
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", JDBC, Path(__file__).with_name("Who.java")]
    assert subprocess.check_output([*java, *urls], text=True, timeout=90).split() == ["28P01", "ann", "carol"]


def test_server_rejects_plaintext_sent_after_ssl_request_and_rejects_direct_tls_without_alpn(secured):
    address, hello = parse_address(secured.node.info.sql), frontend.startup({"user": "trusted"})
    for early in (hello, hello[:3]):
        with socket.create_connection(address, 20) as sock:
            sock.sendall(frontend.ssl_request() + early)
            assert b"unencrypted data after SSL request" in sock.recv(1000)
    without_alpn = ssl.create_default_context(cafile=secured.certs / "ca.crt")
    with without_alpn.wrap_socket(socket.create_connection(address, 20), server_hostname="localhost") as sock:
        assert sock.recv(1) == b""
    assert "needs ALPN" in secured.log()


def test_user_name_is_escaped_in_the_log(secured):
    with pytest.raises(client.OperationalError):
        logged_in_user(secured.url('x" a=\n\x1b\u2028', sslmode="disable"))
    assert r'refused port=sql user="x\" a=\n\u001b\u2028" database' in secured.log()


@pytest.mark.slow
def test_certificates_and_hba_rules_are_reloaded_without_a_restart(secured):
    renewed = files_of(new_node(secured.node.keyring.authority, ["new.invalid"], 1), "node")
    with client.connect(secured.url()) as before:
        save(secured.certs, {"node.crt": renewed["node.crt"], "hba.conf": b"host all"})
        assert logged_in_user(secured.url()) == logged_in_user(secured.url()) == "ann"
        assert (
            secured.log().count("is not the key of") == secured.log().count("keeping the previous rules") == 1
        )
        save(secured.certs, {**renewed, "hba.conf": f"host all postgres all trust{RULES}".encode()})
        assert (
            logged_in_user(secured.url(host="new.invalid", hostaddr="127.0.0.1", channel_binding="require"))
            == "ann"
        )
        assert logged_in_user(secured.url("postgres", "")) == "postgres"
        assert before.execute("SELECT 1").fetchall() == [(1,)]


def test_pg_stat_ssl_describes_the_connection(secured):
    query = """SELECT ssl, version, bits >= 128, client_dn, client_serial > 0
        FROM pg_stat_ssl WHERE pid = pg_backend_pid()"""
    for given, expected in (
        ({"ssl_max_protocol_version": "TLSv1.2"}, (True, "TLSv1.2", True, None, None)),
        ({"user": "carol", "cert": "carol"}, (True, "TLSv1.3", True, "/CN=carol", True)),
        ({"user": "trusted", "sslmode": "disable"}, (False, None, None, None, None)),
    ):
        with psycopg.connect(secured.url(**given)) as conn:
            assert conn.execute(query).fetchall() == [expected]
