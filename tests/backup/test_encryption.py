"""Tests of encrypted backups on embedded nodes, with backups stored in local directories."""

import hashlib
import zlib

import pytest
from click.testing import CliRunner

import txndb
from tests.support.backup.databases import code, one, other, rows  # noqa: F401
from txndb.shell.cli import main
from txndb.sql.session.shared.redaction import fingerprint, for_log

KEY, WRONG_KEY = (f"encryption_key = '{digits * 32}'" for digits in ("0f", "1f"))


@pytest.mark.slow
def test_encrypted_backups_require_their_key_for_every_statement(one, other, tmp_path):  # noqa: F811
    one.execute("CREATE TABLE accounts AS SELECT 'needle' AS v")
    one.execute(f"BACKUP TABLE accounts INTO '{tmp_path}' WITH {KEY}")
    one.execute("INSERT INTO accounts VALUES ('thread')")
    for conn, sql in (
        (one, "BACKUP TABLE accounts INTO"),
        (one, "BACKUP TABLE accounts INTO LATEST IN"),
        (other, "SHOW BACKUPS IN"),
        (other, "RESTORE FROM"),
    ):
        sql += f" '{tmp_path}'"
        assert code(conn, sql) == code(conn, f"{sql} WITH encryption_passphrase = 'x'") == "28000"
        assert code(conn, f"{sql} WITH {WRONG_KEY}") == "28P01"
        conn.execute(f"{sql} WITH {KEY}")
    assert rows(other, "TABLE accounts") == [("needle",), ("thread",)]
    assert not any(b"accounts" in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    for path in tmp_path.glob("*/*.data"):
        with pytest.raises(zlib.error):
            zlib.decompress(path.read_bytes())
    one.execute("CREATE EXTENSION pg_stat_statements")
    shown = [rows(one, f"TABLE {name}") for name in ("txndb_internal.jobs", "pg_stat_statements")]
    assert "BACKUP" in str(shown[1]) and "0f0f" not in str(shown)


def test_a_manifest_that_was_altered_or_replaced_is_refused(one, tmp_path):  # noqa: F811
    for name, options in (("secret", f"WITH {KEY}"), ("secret", f"WITH {KEY}"), ("clear", "")):
        one.execute(f"BACKUP INTO '{tmp_path / name}' {options}")
    older, newer = sorted(tmp_path.glob("secret/*.manifest"))
    text = newer.read_bytes().partition(b"\n")[2]
    altered = text[:-20] + (b"A" if text[-20:-19] != b"A" else b"B") + text[-19:]
    for data, expected in (
        (hashlib.sha256(altered).hexdigest().encode() + b"\n" + altered, "28P01"),
        (older.read_bytes(), "28P01"),
        (next(tmp_path.glob("clear/*.manifest")).read_bytes(), "55000"),
    ):
        newer.write_bytes(data)
        assert code(one, f"RESTORE FROM '{tmp_path}/secret' WITH {KEY}") == expected
    assert code(one, f"BACKUP INTO '{tmp_path}/clear' WITH {KEY}") == "55000"


def test_invalid_encryption_options_are_refused_without_appearing_in_the_error(one, tmp_path):  # noqa: F811
    for options, expected in {
        "encryption_key = 'sesame'": "22023",
        "encryption_passphrase = ''": "42601",
        f"encryption_passphrase = 'sesame', {KEY}": "42601",
        "encryption_passphrase = 'sesame', encryption_passphrase = 'barley'": "42601",
    }.items():
        with pytest.raises(txndb.Error) as caught:
            one.execute(f"BACKUP INTO '{tmp_path}' WITH {options}")
        assert caught.value.sqlstate == expected and "sesame" not in caught.value.message


@pytest.mark.slow
def test_the_command_line_reads_a_passphrase_from_a_file(tmp_path):

    def run(*args, secret="it's open\n"):
        return CliRunner().invoke(main, ["backup", *args, "--passphrase-file", "-"], input=secret)

    old, new, place = (str(tmp_path / name) for name in ("old", "new", "place"))
    CliRunner().invoke(main, ["sql", old, "-e", "CREATE TABLE t AS SELECT 42"])
    assert run("create", place, "--url", old).exit_code == 0
    assert "needs its passphrase" in CliRunner().invoke(main, ["backup", "list", place]).output
    assert "the passphrase is wrong" in run("verify", place, secret="its open").output
    assert "one line" in run("list", place, secret="\n").output
    assert run("restore", place, "--url", new, secret="it's open").exit_code == 0
    assert "42" in CliRunner().invoke(main, ["sql", new, "-e", "TABLE t"]).output


@pytest.mark.parametrize("secret", ["'sesame'", '"sesame"', "sesame", "0sesame", "'open 'sesame'"])
def test_a_backup_passphrase_is_redacted_even_if_it_is_misquoted(secret):
    sql = f"BACKUP INTO '/b' WITH encryption_passphrase = {secret}, detached"
    assert "sesame" not in for_log(sql) + fingerprint(sql)
    assert for_log(sql).endswith("detached") == (secret == "'sesame'")
