"""The `txndb cert` command, and the loading of certificate files and host-based authentication (HBA) rules."""

import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from txndb.client.tls_options import TlsOptions
from txndb.server.access.certificates import Certificates
from txndb.server.access.rules import Client, default_rules, parse_rules, read_rules
from txndb.shell.prompt import _history
from txndb.text.files import FileError
from txndb.tls.cli import command
from txndb.tls.tunnel import Tunnel


def cert(*words):
    return CliRunner().invoke(command, words)


@pytest.fixture
def certs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for words in (["ca"], ["node", "bücher.example", "10.0.0.1"], ["client", "root"]):
        assert cert(*words).exit_code == 0
    return Path("certs")


def test_cert_command_rejects_bad_arguments_and_overwrites_files_only_with_the_renew_flag(certs):
    before = (certs / "node.key").read_bytes()
    cert("ca", "--ca", "second")
    for line, words in {
        "ca": "exists already",
        "node": "--renew",
        "node a:1": "without a port",
        "node --ca none": "cert ca first",
        "client txndb-node": "not a valid role name",
        "node --renew --ca second": "another certificate authority",
        "node --out certs/ca.crt/x": "cannot write",
    }.items():
        done = cert(*line.split())
        assert (done.exit_code, done.output.count("\n"), words in done.output) == (1, 1, True), done.output
    assert (certs / "node.key").read_bytes() == before
    cert("node", "--renew")
    assert (certs / "node.key").read_bytes() != before
    assert not (certs / "ca.key").exists()


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_certificate_and_hba_files_may_have_a_byte_order_mark_and_crlf(certs, encoding):
    clean, line = Certificates(certs), "host all zoë \\\n all trust\n"
    (certs / "hba").write_text(line, encoding, newline="\r\n")
    for name in ("ca.crt", "node.crt", "node.key"):
        (certs / name).write_text((certs / name).read_text(), encoding, newline="\r\n")
    assert Certificates(certs).peers.key == clean.peers.key
    assert read_rules(certs / "hba") == parse_rules(line, "")


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda d: (d / "ca.crt").unlink(), "cannot read certs/ca.crt"),
        (lambda d: (d / "node.crt").write_text(""), "holds no certificate"),
        (lambda d: (d / "node.key").write_text("x"), "holds no private key"),
        (lambda d: (d / "node.key").write_text("x", "utf-16-le"), "UTF-16"),
        (lambda d: (d / "node.key").chmod(0o644), "chmod 600"),
        (lambda d: (d / "monitoring.token").touch(0o600), "at least 16"),
        (
            lambda d: [shutil.copy(d / f"client.root.{x}", d / f"node.{x}") for x in ("crt", "key")],
            "not a valid node certificate",
        ),
    ],
)
def test_invalid_certificate_directory_gives_a_specific_error(certs, spoil, words):
    spoil(certs)
    with pytest.raises(FileError, match=words):
        Certificates(certs)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_custom_certificate_chain_and_separate_client_ca_are_supported(certs):
    def make(name, more=""):
        line = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        subprocess.run(line.split(), cwd=certs, check=True, timeout=30)

    for old, new in (("ca.crt", "client-ca.crt"), ("node.crt", "server.crt"), ("node.key", "server.key")):
        (certs / old).rename(certs / new)
    make("ca")
    make("middle", "-CA ca.crt -CAkey ca.key")
    make("node", "-CA middle.crt -CAkey middle.key -addext subjectAltName=DNS:txndb-node")
    (certs / "node.crt").write_text((certs / "node.crt").read_text() + (certs / "middle.crt").read_text())
    asked = TlsOptions(
        "verify-full",
        sslrootcert="ca/ca.crt",
        sslcert="certs/client.root.crt",
        sslkey="certs/client.root.pk8",
    )
    caller, listener = asked.tunnel("bücher.example"), Tunnel(Certificates(certs).sql)
    for _ in range(2):
        caller.handshake(listener.take_output())
        listener.handshake(caller.take_output())
    assert listener.peer_name() == "root"
    assert b"".join(listener.decrypt(bytes([byte])) for byte in caller.encrypt(b"in pieces")) == b"in pieces"


@pytest.mark.parametrize(
    ("line", "should_match"),
    [
        ("host all all 10.0.0.9/8", True),
        ("host all all 10.1.0.0 255.255.0.0", True),
        ("host all all 10.2.0.0/16", False),
        ("host all all ::/0", False),
        ("hostssl all all all", False),
        ('host "all" all all', False),
        ('host a, "shop" "x #",ann all', True),
        ("host sameuser all all", False),
        ("host samerole +shop all", True),
        ('host all "+shop" all', False),
        ("host all Ann all", False),
        ("host replication all all", False),
    ],
)
def test_hba_rule_matches_by_database_user_address_and_encryption(line, should_match):
    (rule,) = parse_rules(f'local all all peer\n{line} trust # "why', "")
    for host in ("10.1.2.3", "::ffff:10.1.2.3"):
        assert rule.matches(Client("ann", "shop", host), frozenset({"ann", "shop"})) == should_match


@pytest.mark.parametrize(
    "line",
    [
        "hots all all all trust",
        "host all all trust",
        "host all all 10.0.0.1 trust",
        "host all all all ldap",
        "host all all 10.0.0.0 0.0.0.255 trust",
        "host all all all cert",
        'host "all all all trust',
        "host all @admins all reject",
        "hostssl all all all cert map=x",
        "host all all samenet trust",
        "host all all all jwt issuer=i audience=a jwks=k",
        "hostnossl all all all oauth issuer=i audience=a jwks=k",
        "hostssl all all all jwt issuer=i jwks=k",
        'hostssl all all all jwt issuer=i audience="" jwks=k',
        "hostssl all all all jwt issuer=i issuer=j audience=a jwks=k",
        "hostssl all all all oauth issuer=i audience=a jwks=k validator=v",
    ],
)
def test_invalid_hba_line_is_reported_with_its_line_number(line):
    with pytest.raises(FileError, match="hba, line 2: "):
        parse_rules(f"host all all all reject\n{line}", "hba")


def test_default_hba_rules_admit_plain_text_only_from_loopback_and_without_certificates():
    def methods(host, encrypted, secured):
        rules = default_rules(secured=secured, trust_remote=False)
        return [
            rule.method for rule in rules if rule.matches(Client("root", "d", host, encrypted), frozenset())
        ]

    assert methods("::1", False, False) == methods("127.0.0.1", False, False) == ["scram-if-set"]
    assert methods("::1", False, True) == methods("127.0.0.1", False, True) == []
    assert methods("10.0.0.1", False, True) == methods("10.0.0.1", False, False) == []
    assert methods("10.0.0.1", True, True) == methods("127.0.0.1", True, True) == ["cert-or-scram"]


def test_shell_history_omits_lines_with_passwords(tmp_path, monkeypatch):
    monkeypatch.setenv("TXNDB_HISTORY", str(tmp_path / "history"))
    for line in ("ALTER USER a Password\n'x'", "\\c txndb://a:x@h/d", "SELECT password FROM t"):
        _history().append_string(line)
    assert list(_history().load_history_strings()) == ["SELECT password FROM t"]
