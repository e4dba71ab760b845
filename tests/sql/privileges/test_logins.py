"""Stored password verifiers, and the role attributes that authentication looks up."""

from base64 import b64decode, b64encode
from hmac import digest

import msgspec
import pytest

from tests.support.sql.harness import Database, error_of, run_async
from txndb.sql.catalog.acl.verifiers import Verifier
from txndb.sql.catalog.descriptors import decode_descriptor
from txndb.sql.session.logins import find_login
from txndb.text.saslprep import saslprep


def test_scram_server_signature_matches_the_rfc_7677_example():
    salt, nonce = "W22ZaJ0SNY7soEsUEjb6gQ==", "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    said = f"n=user,r={nonce[:20]},r={nonce},s={salt},i=4096,c=biws,r={nonce}"
    signed = digest(Verifier.of("pencil", b64decode(salt)).server_key, said.encode(), "sha256")
    assert b64encode(signed) == b"6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


@pytest.mark.parametrize(
    ("given", "normal"),
    [
        ("I\xadX", "IX"),
        ("\u2168", "IX"),
        ("a\xa0b", "a b"),
        ("\xaa\x07", "\xaa\x07"),
        ("\u0627\xb2", "\u0627\xb2"),
    ],
)
def test_saslprep_normalizes_valid_passwords_and_leaves_invalid_ones_unchanged(given, normal):
    assert saslprep(given) == normal


def test_roles_stored_by_older_releases_remain_superusers():
    role = decode_descriptor(msgspec.msgpack.encode({"type": "role", "id": 102, "name": "postgres"}))
    assert (role.superuser, role.login, role.verifier) == (True, True, "")


def test_login_lookup_reflects_changes_to_the_role():
    async def work():
        db = Database()
        root = await db.session()
        await root.execute("CREATE ROLE admin")
        await root.execute(
            "CREATE USER a PASSWORD 'one' VALID UNTIL '1970-01-01' CONNECTION LIMIT 2 IN ROLE admin"
        )
        found = await find_login(db.services, "a")
        assert (found.verifier.matches("one"), found.verifier.matches("two")) == (True, False)
        assert msgspec.structs.astuple(found)[2:] == (True, False, 0, True, {"a", "admin"}, 2, False)

        hashed = Verifier.of("two", b"salt")
        await root.execute(f"ALTER USER a NOLOGIN PASSWORD '{hashed}' VALID UNTIL 'infinity'")
        await root.execute("REVOKE admin FROM a")
        found = await find_login(db.services, "a")
        assert (found.verifier, found.may_log_in, found.expired, found.member_of) == (
            hashed,
            False,
            False,
            {"a"},
        )

        assert (await error_of(root, f"ALTER USER a PASSWORD 'md5{'0' * 32}'")).code == "0A000"
        assert (await error_of(root, "ALTER USER root NOSUPERUSER")).code == "0A000"
        await root.execute(f"ALTER USER a PASSWORD '{Verifier.of('', b'salt')}'")
        assert (await find_login(db.services, "a")).verifier is None
        await root.execute("DROP USER a")
        assert await find_login(db.services, "a") is None

    run_async(work())
