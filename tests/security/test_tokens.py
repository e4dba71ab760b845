"""Tokens are checked against a file of keys, and log in over SQL and HTTP."""

import ctypes
import hmac
import json
import sys
import time
from base64 import urlsafe_b64encode
from contextlib import suppress

import jwt
import psycopg
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.server.security import RULES, basic, get
from tests.support.server.tokens import AUDIENCE, ISSUER, Provider, write_keys
from txndb import client
from txndb.client.passwords import Login
from txndb.exceptions import ProtocolError
from txndb.server.access.oauth_bearer import token_in
from txndb.server.access.rules import parse_rules
from txndb.server.access.token_refusal import TokenRefusal
from txndb.server.access.tokens import TokenChecker
from txndb.text.files import FileError

OPTIONS = f"issuer={ISSUER} audience={AUDIENCE} jwks=sso.jwks"
MAPS = 'sso "on call" oncall\nsso /^db-(.*)$ \\1\nother a.c root\n'
RSA = Provider(rsa.generate_private_key(65537, 2048), "RS256")


class Checking:
    """One rule, with its files in a directory."""

    def __init__(self, directory, options="", keys=None):
        write_keys(directory / "sso.jwks", *(keys or [RSA.jwk()]))
        (directory / "pg_ident.conf").write_text(MAPS)
        self.checker = TokenChecker(directory, lambda _: None)
        self.rules = parse_rules(f"hostssl all all all jwt {OPTIONS} {options}", "hba")
        self.checker.watch(self.rules)

    def outcome(self, token):
        """Return the token's roles, or the reason for its refusal."""
        try:
            return self.checker.bearer_of(token, self.rules[0].tokens).roles
        except TokenRefusal as refusal:
            return str(refusal)


def encoded(data):
    return (
        urlsafe_b64encode(data if isinstance(data, bytes) else json.dumps(data).encode()).decode().rstrip("=")
    )


def with_part(token, number, part):
    parts = token.split(".")
    parts[number] = encoded(part)
    return ".".join(parts)


def signed_with_public_key_as_secret():
    signed = with_part(RSA.token(), 0, {"alg": "HS256", "kid": "first"}).rpartition(".")[0]
    secret = RSA.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return f"{signed}.{encoded(hmac.digest(secret, signed.encode(), 'sha256'))}"


def altered():
    token = RSA.token()
    return with_part(token, 1, jwt.decode(token, options={"verify_signature": False}) | {"sub": "root"})


def with_own_key():
    stranger = Provider(rsa.generate_private_key(65537, 2048), "RS256")
    return stranger.token({"jwk": stranger.jwk()})


REFUSED = {
    "expired": (lambda: RSA.token(exp=1), "has expired"),
    "just expired": (lambda: RSA.token(exp=int(time.time()) - 1), "has expired"),
    "endless": (lambda: RSA.token(exp=None), "lacks the claim exp"),
    "infinite": (lambda: RSA.token(exp=float("inf")), "malformed"),
    "early": (lambda: RSA.token(nbf=int(time.time()) + 3000), "not valid yet"),
    "altered": (altered, "signature is wrong"),
    "cut": (lambda: with_part(RSA.token(), 2, b""), "signature is wrong"),
    "unsigned": (lambda: with_part(with_part(RSA.token(), 0, {"alg": "none"}), 2, b""), "algorithm"),
    "hmac": (signed_with_public_key_as_secret, "algorithm"),
    "own key": (with_own_key, "signature is wrong"),
    "unknown key": (lambda: Provider(key_id="other").token(), "lacks the token's key"),
    "other issuer": (lambda: RSA.token(iss=ISSUER[:-1]), "another issuer"),
    "no issuer": (lambda: RSA.token(iss=None), "lacks the claim iss"),
    "other audience": (lambda: RSA.token(aud=["mail", AUDIENCE + "2"]), "another audience"),
    "no audience": (lambda: RSA.token(aud=None), "lacks the claim aud"),
    "no subject": (lambda: RSA.token(sub=None), "lacks the claim sub"),
    "password": (lambda: "sesame\xe9", "malformed"),
    "empty": (lambda: "", "malformed"),
    "nested": (lambda: with_part(RSA.token(), 0, b"[" * 20_000), "malformed"),
    "odd header": (lambda: with_part(RSA.token(), 0, {"alg": ["RS256"]}), "algorithm"),
}


@pytest.mark.parametrize("kind", REFUSED)
def test_invalid_token_is_refused_with_its_reason(tmp_path, kind):
    make, reason = REFUSED[kind]
    outcome = Checking(tmp_path).outcome(make())
    assert isinstance(outcome, str) and reason in outcome


def test_each_kind_of_key_verifies_only_the_algorithms_that_the_file_allows(tmp_path):
    providers = [
        Provider(RSA.key, "PS384"),
        Provider(ec.generate_private_key(ec.SECP384R1()), "ES384"),
        Provider(ed25519.Ed25519PrivateKey.generate(), "EdDSA"),
        Provider(),
        Provider(),
    ]
    checking = Checking(tmp_path, keys=[provider.jwk() for provider in providers])
    assert [checking.outcome(provider.token()) for provider in providers] == [["u17"]] * len(providers)
    checking = Checking(tmp_path, keys=[RSA.jwk(alg="RS256"), providers[-1].jwk(use="enc")])
    assert checking.outcome(RSA.token(nbf=int(time.time()) + 5)) == ["u17"]
    assert all("algorithm" in checking.outcome(provider.token()) for provider in providers)


@pytest.mark.parametrize(
    ("options", "claims", "expected"),
    [
        ("claim=groups", {"groups": ["a", 1, "b"]}, ["a", "b"]),
        ("claim=groups", {}, "the token lacks the claim groups"),
        ("claim=realm.roles", {"realm": {"roles": "a"}}, ["a"]),
        ("claim=https://a.b/role", {"https://a.b/role": "a"}, ["a"]),
        ("claim=g map=sso", {"g": ["db-ann", "on call", "root", "a.c", "db-bob\n"]}, ["oncall", "ann"]),
        ("claim=g map=other", {"g": ["abc", "xa.c"]}, []),
        ("map=missing", {}, []),
        ('scope="sql read"', {"scope": "read openid sql"}, ["u17"]),
        ('scope="sql read"', {"scp": ["sql", "reader"]}, "the token lacks the scope read"),
        (
            "claim=email",
            {"email": "a@b", "email_verified": False},
            "the issuer has not verified the token's email address",
        ),
    ],
)
def test_claims_decide_the_roles_of_a_token(tmp_path, options, claims, expected):
    assert Checking(tmp_path, options).outcome(RSA.token(**claims)) == expected


def test_changed_keys_and_maps_apply_at_once_and_a_broken_file_keeps_the_old_ones(tmp_path):
    checking = Checking(tmp_path, "map=sso")
    new = Provider()
    write_keys(tmp_path / "sso.jwks", new.jwk())
    (tmp_path / "pg_ident.conf").write_text("sso u17 ann")
    assert "algorithm" in checking.outcome(RSA.token())
    assert checking.outcome(new.token()) == ["ann"]
    (tmp_path / "sso.jwks").write_text("<html>")
    (tmp_path / "pg_ident.conf").write_text("sso u17 ann\nsso u17 all")
    assert checking.outcome(new.token()) == ["ann"]
    assert [problem.rpartition("; ")[2] for problem in checking.checker.reload()] == [
        "keeping the previous token keys",
        "keeping the previous name maps",
    ]
    write_keys(tmp_path / "sso.jwks")
    assert checking.outcome(new.token()) == "the key file lacks the token's key"


@pytest.mark.parametrize(
    ("make_key", "words"),
    [
        (lambda: {"kty": "oct", "k": "c2VjcmV0"}, "only public keys"),
        (lambda: RSA.jwk(d="AQAB"), "only public keys"),
        (lambda: Provider(rsa.generate_private_key(65537, 1024), "RS256").jwk(), "less than 2048 bits"),
        (lambda: {"kty": "RSA"}, "not a valid"),
        (lambda: "key", "not a valid"),
    ],
    ids=["shared", "private", "short", "incomplete", "text"],
)
def test_unusable_key_is_an_error(tmp_path, make_key, words):
    with pytest.raises(FileError, match=words):
        Checking(tmp_path, keys=[make_key()])


@pytest.mark.parametrize(
    "message",
    [
        b"p=x,,\1auth=\1\1",
        b"n,a=root,\1auth=\1\1",
        b"n,,\1\1",
        b"n,,\1auth=\1auth=\1\1",
        b"n,,\1auth=Basic x\1\1",
    ],
)
def test_malformed_oauth_message_is_refused(message):
    with pytest.raises(ProtocolError):
        token_in(b"OAUTHBEARER\0" + len(message).to_bytes(4) + message)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ({}, "only over TLS"),
        ({"is_encrypted": True, "require_auth": "scram-sha-256"}, "asks for the method oauth"),
        ({"is_encrypted": True, "binding": "require"}, "channel_binding"),
    ],
)
def test_driver_withholds_its_password_from_an_oauth_server_that_it_must_not_trust(arguments, words):
    with pytest.raises(client.OperationalError, match=words):
        Login("ann", "sesame", **arguments).answer(10, b"OAUTHBEARER\0\0")


@pytest.fixture(scope="module")
def sso(secured):
    """Yield the shared node, with rules for tokens added while it runs."""
    secured.run(
        "CREATE ROLE staff; CREATE USER oncall IN ROLE staff, pg_monitor; CREATE ROLE gone IN ROLE staff, pg_monitor;"
        "CREATE USER clerk VALID UNTIL '2001-01-01' IN ROLE staff; CREATE USER robot"
    )
    write_keys(secured.certs / "sso.jwks", RSA.jwk())
    (secured.certs / "pg_ident.conf").write_text(MAPS)
    (secured.certs / "hba.conf").write_text(
        f"hostssl all +staff,ghost all jwt {OPTIONS} claim=groups map=sso\n"
        f"hostssl all robot all oauth {OPTIONS} scope=sql\n{RULES}"
    )
    yield secured
    (secured.certs / "hba.conf").write_text(RULES)
    assert "eyJ" not in secured.log()


def member_of(*groups, **claims):
    return RSA.token(groups=groups, **claims)


def identity(url, driver=client):
    with driver.connect(url) as connection:
        return connection.execute("SELECT current_user, system_user, pg_backend_pid()").fetchone()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("driver", [client, psycopg], ids=["own", "psycopg"])
def test_long_token_serves_as_the_password_even_after_valid_until(sso, driver):
    token = member_of("db-clerk", *(f"group-{number}" for number in range(2000)))
    user, system_user, pid = identity(sso.url("clerk", token), driver)
    assert (user, system_user) == ("clerk", "jwt:u17")
    assert f'tls=on method=jwt subject="u17" pid={pid}\n' in sso.log()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    ("user", "claims", "more", "sqlstate", "message", "logged"),
    [
        ("oncall", {"groups": "on call", "exp": 1}, {}, "28P01", "the token has expired", "has expired"),
        ("clerk", {"groups": "on call"}, {}, "28P01", 'failed for user "clerk"$', "u17 is not for this role"),
        ("gone", {"groups": "db-gone"}, {}, "28000", "not permitted to log in", "not permitted"),
        ("ghost", {"groups": "db-ghost"}, {}, "28000", "does not exist", "does not exist"),
        ("root", {"groups": "db-root"}, {}, "28P01", "password authentication failed", "no password"),
        ("oncall", {"groups": "on call"}, {"sslmode": "disable"}, "28000", "no encryption", "tls=off"),
        ("robot", {"sub": "robot"}, {}, "28000", "OAuth bearer authentication failed", "lacks the scope sql"),
    ],
)
def test_refused_token_login_is_logged_with_its_reason(sso, user, claims, more, sqlstate, message, logged):
    before = len(sso.log())
    with pytest.raises(client.OperationalError, match=message) as refusal:
        identity(sso.url(user, RSA.token(**claims), **more))
    assert refusal.value.sqlstate == sqlstate
    assert logged in sso.log()[before:]


@pytest.mark.process
def test_token_in_place_of_the_user_name_reaches_neither_the_error_nor_the_log(sso):
    with pytest.raises(client.OperationalError, match="instead of as the password") as refusal:
        identity(sso.url(RSA.token()))
    status, text = get(sso, "/metrics", basic(f"{RSA.token()}:"))
    assert status == 401
    assert "eyJ" not in f"{refusal.value} {text} {sso.log()}"


@pytest.mark.process
def test_driver_reads_a_renewed_token_from_its_password_file_when_it_reconnects(sso, tmp_path):
    passfile = tmp_path / "passwords"
    passfile.touch(0o600)
    passfile.write_text(f"*:*:*:*:{member_of('on call', sub='before')}")
    with client.connect(sso.url("oncall", "", passfile=passfile), autocommit=True) as connection:
        (pid,) = connection.execute("SELECT pg_backend_pid()").fetchone()
        passfile.write_text(f"*:*:*:*:{member_of('on call', sub='after')}")
        sso.run(f"SELECT pg_terminate_backend({pid}, 20000)")
        with suppress(client.OperationalError):
            connection.execute("SELECT")
        assert connection.execute("SELECT system_user").fetchone() == ("jwt:after",)


class BearerRequest(ctypes.Structure):
    """libpq's `PGoauthBearerRequest`."""

    _fields_ = [
        (name, ctypes.c_char_p if name in ("configuration", "scope") else ctypes.c_void_p)
        for name in ("configuration", "scope", "resume", "cleanup", "token", "user")
    ]


@pytest.mark.process
@pytest.mark.skipif(psycopg.pq.version() < 180000, reason="psycopg's libpq has no OAuth")
def test_libpq_and_the_driver_log_in_through_oauthbearer(sso):
    token = ctypes.create_string_buffer(RSA.token(sub="robot", scope="sql").encode())
    asked = []

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int, ctypes.c_void_p, ctypes.POINTER(BearerRequest))
    def give_token(_kind, _connection, request):
        asked.append((request[0].configuration.decode(), request[0].scope))
        request[0].token = ctypes.addressof(token)
        return 1

    # The hook replaces libpq's own flow, so nothing contacts the issuer. The module is linked with psycopg's libpq.
    libpq = ctypes.CDLL(sys.modules[psycopg.pq.PGconn.__module__].__file__)
    url = sso.url("robot", "", oauth_issuer=ISSUER, oauth_client_id="psql", require_auth="oauth")
    before = len(sso.log())
    libpq.PQsetAuthDataHook(give_token)
    try:
        assert identity(url, psycopg)[:2] == ("robot", "oauth:robot")
        assert asked == [(f"{ISSUER}/.well-known/openid-configuration", b"sql")]
        assert identity(sso.url("robot", token.value, require_auth="oauth"))[1] == "oauth:robot"
        assert "refused" not in sso.log()[before:]
        token.value = RSA.token(sub="robot", exp=1).encode()
        with pytest.raises(psycopg.OperationalError, match="the token has expired"):
            identity(url, psycopg)
    finally:
        libpq.PQsetAuthDataHook(None)


@pytest.mark.slow
@pytest.mark.process
def test_token_opens_the_http_port_as_its_first_role_that_may_monitor(sso):
    def status(authorization, **more):
        return get(sso, "/metrics", authorization, **more)[0]

    token = member_of("db-clerk", "db-gone", "db-oncall", sub="browser")
    assert status(f"Bearer {token}") == status(basic(f"oncall:{token}")) == 200
    assert (
        'port=http user="oncall" database="http" host=127.0.0.1 tls=on method=jwt subject="browser"'
        in sso.log()
    )
    assert status(f"Bearer {token}", tls=False) == 403
    assert status(f"Bearer {member_of('db-clerk')}", cert="client.root") == 403
    assert status(f"Bearer {member_of('db-gone')}") == 401
    assert status(f"Bearer {member_of('db-root')}") == 401
    assert status(f"Bearer {member_of('on call', exp=1)}") == 401
    assert status(f"Bearer {member_of('on call', aud='mail')}") == 401
