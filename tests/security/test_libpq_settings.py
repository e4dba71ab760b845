"""The driver and the commands respect libpq's variables, password file and `require_auth`. Subscriptions read none of
the server's variables or files.
"""

import asyncio
import os
import shutil
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import quote

import psycopg
import pytest
import sqlalchemy
from click.testing import CliRunner

import txndb
from txndb import aio
from txndb.client.passwords import Login
from txndb.client.routing import host_and_port, open_advertised
from txndb.client.target import parse_target
from txndb.client.waiting import BLOCKING, finish
from txndb.migrate.database import Database
from txndb.pgwire.wanted_node import CLUSTER_ID_PARAMETER, NODE_SETTING
from txndb.shell.cli import main
from txndb.shell.main import DEFAULT_TARGET
from txndb.shell.passwords import log_in
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith(("PG", "TXNDB_LIBPQ"))]:
        monkeypatch.delenv(name)


@pytest.fixture(scope="module")
def url(secured):
    """A URL without a password or TLS options, for a superuser whose password is `a:b\\c`."""
    secured.run(r"CREATE USER filed SUPERUSER PASSWORD 'a:b\c'; CREATE PUBLICATION of_nothing")
    yield f"postgresql://filed@{secured.node.info.sql}/defaultdb"
    secured.run("DROP PUBLICATION of_nothing; DROP USER filed")


PASSWORD = r"a:b\c"
ENTRY = r"*:*:*:*:a\:b\\c"


def write_private(path, text):
    path.write_bytes(text.encode(errors="surrogateescape"))
    path.chmod(0o600)
    return str(path)


def connect_blocking(url):
    txndb.connect(url).close()


def connect_async(url):
    async def scenario():
        await (await aio.connect(url)).close()

    asyncio.run(scenario())


def connect_engine(url):
    sqlalchemy.create_engine(
        url.replace("postgresql", "txndb", 1), poolclass=sqlalchemy.NullPool
    ).connect().close()


def succeeds(driver, url):
    try:
        driver.connect(url).close()
    except driver.Error:
        return False
    return True


@pytest.mark.parametrize(
    "setting",
    [
        *("PGSSLMODE=require", "PGSSLMODE=verify-full", "PGSSLMODE=verify_ful", "PGREQUIRESSL=1"),
        *("PGSSLROOTCERT=system", "PGCHANNELBINDING=require", "PGREQUIREAUTH=!none"),
        *("PGGSSENCMODE=require", "PGSSLCERTMODE=require"),
    ],
)
def test_unmet_variable_prevents_the_connection_unless_variables_are_turned_off(
    node_url, monkeypatch, setting
):
    name, value = setting.split("=")
    monkeypatch.setenv(name, value)
    assert not succeeds(txndb, node_url)
    assert succeeds(txndb, f"{node_url}?libpq_env=0")
    monkeypatch.setenv("TXNDB_LIBPQ_ENV", "0")
    assert succeeds(txndb, node_url)
    assert not succeeds(txndb, f"{node_url}?libpq_env=1")


@pytest.mark.parametrize(
    ("setting", "query", "is_met"),
    [
        ("PGSSLMODE=require", "", True),
        ("PGSSLMODE=verify-ca", "", False),
        ("PGSSLMODE=verify-ca", "sslrootcert={ca}", True),
        ("PGSSLMODE=verify-full", "sslrootcert={ca}", True),
        ("PGSSLMODE=verify-full", "sslmode=require", True),
        ("PGSSLMODE=disable", "requiressl=1", True),
        ("PGSSLROOTCERT={other}", "sslmode=require", False),
        ("PGSSLROOTCERT={ca}", "sslmode=verify-full", True),
        ("PGSSLCRL=revoked", "sslrootcert={ca}&sslmode=verify-ca", False),
        ("PGSSLMINPROTOCOLVERSION=tlsv1.3", "", True),
        ("PGSSLMINPROTOCOLVERSION=TLSv1.3", "ssl_max_protocol_version=tlsv1.2", False),
        ("PGCHANNELBINDING=require", "", True),
        ("PGREQUIREAUTH=scram-sha-256", "", True),
        ("PGREQUIREPEER=postgres", "", True),
    ],
)
def test_encrypted_connection_must_meet_the_variables(secured, url, monkeypatch, setting, query, is_met):
    authority = secured.certs / "ca.crt"
    name, value = setting.format(ca=authority, other=secured.certs / "other-ca.crt").split("=")
    monkeypatch.setenv(name, value)
    assert succeeds(txndb, f"{url}?password={quote(PASSWORD)}&{query.format(ca=authority)}") == is_met


@pytest.mark.parametrize("connect", [connect_blocking, connect_async, connect_engine])
def test_every_interface_has_the_settings(url, monkeypatch, tmp_path, connect):
    url += f"?passfile={quote(write_private(tmp_path / 'file', ENTRY))}&require_auth=scram-sha-256"
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    connect(f"{url}&libpq_env=0")
    with pytest.raises((txndb.Error, sqlalchemy.exc.DBAPIError), match="needs sslrootcert"):
        connect(url)


def test_variables_fill_in_what_the_target_leaves_out(monkeypatch):
    variables = {
        "PGHOST": "far",
        "PGHOSTADDR": "192.0.2.1",
        "PGPORT": "6000",
        "PGUSER": "ann",
        "PGDATABASE": "shop",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    def parts(text):
        target = parse_target(text)
        return target.hosts, target.user, target.database

    assert parts("txndb://") == ((("192.0.2.1", 6000),), "ann", "shop")
    assert parts("txndb://near") == ((("near", 6000),), "ann", "shop")
    assert parts("txndb://bob@near:1/bank") == ((("near", 1),), "bob", "bank")
    assert parts(DEFAULT_TARGET) == ((("127.0.0.1", 7432),), "ann", "defaultdb")
    assert parts("txndb://?libpq_env=0") == ((("127.0.0.1", 7432),), "root", "defaultdb")
    assert parse_target(None).embedded


def test_service_file_overrides_the_variables_and_yields_to_the_target(monkeypatch, tmp_path):
    text = "[other]\nport=1\n[bank]\n# The bank.\nhost=db\nport=2\nsslmode=require\noptions=-c a.b=c\n[bad]\nport\n"
    (tmp_path / ".pg_service.conf").write_text(text)
    monkeypatch.setenv("PGSERVICE", "bank")
    monkeypatch.setenv("PGSSLMODE", "disable")
    target = parse_target("txndb://:3")
    assert (target.hosts, target.tls.sslmode) == ((("db", 3),), "require")
    assert target.default_settings == (("options", "-c a.b=c"),)
    assert parse_target("service=other").hosts == (("127.0.0.1", 1),)
    for name, message in (("bad", "line 10"), ("missing", "is not defined")):
        with pytest.raises(txndb.InterfaceError, match=message):
            parse_target(f"service={name}")


def test_variables_for_settings_apply_unless_the_program_overrides_them(node_url, monkeypatch):
    variables = {
        "PGOPTIONS": "-c search_path=mine -c lock_timeout=1s",
        "PGTZ": "Asia/Tokyo",
        "PGDATESTYLE": "German",
        "PGAPPNAME": "report",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    names = ("search_path", "lock_timeout", "TimeZone", "DateStyle", "application_name")
    with txndb.connect(f"{node_url}?lock_timeout=2s") as conn:
        values = [conn.execute(f"SHOW {name}").fetchone()[0] for name in names]
    assert values == ["mine", "2s", "Asia/Tokyo", "ISO, DMY", "report"]


def test_password_variable_is_turned_off_with_the_others(url, monkeypatch):
    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    assert succeeds(txndb, url)
    assert not succeeds(txndb, f"{url}?libpq_env=0")


def test_shell_obeys_pgoptions_also_for_an_embedded_database(node_url):
    for target in (node_url, ":memory:"):
        arguments = ["sql", target, "-e", "CREATE TABLE forbidden ()"]
        result = CliRunner().invoke(main, arguments, env={"PGOPTIONS": "-c default_transaction_read_only=on"})
        assert result.exit_code == 1 and "read-only" in result.stderr


def test_commands_refuse_a_connection_that_does_not_meet_the_variables(node_url, tmp_path):
    arguments = ["sql", node_url, "-e", r"\echo done"]
    for command in (
        arguments,
        ["node", "ls", "--url", node_url],
        ["backup", "create", str(tmp_path), "--url", node_url],
    ):
        result = CliRunner().invoke(main, command, env={"PGSSLMODE": "require"})
        assert result.exit_code and not result.stdout and "TLS" in result.stderr
    result = CliRunner().invoke(main, arguments, env={"TXNDB_LIBPQ_ENV": "yes"})
    assert result.exit_code == 2 and "TXNDB_LIBPQ_ENV" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        (f"# comment\n\nshort:line\n{ENTRY}:rest\r\n*:*:*:*:wrong", True),
        (r"127.0.0.1:{port}:defaultdb:fi\led:a\:b\\c", True),
        (f"localhost:*:*:*:x\n*:1:*:*:x\n*:*:other:*:x\n*:*:*:f*:x\n\\*:*:*:*:\udce9\n{ENTRY}\r\n", True),
        (f"*:*:*:*:\n{ENTRY}", False),
        (f" {ENTRY}", False),
    ],
    ids=["comments", "exact", "other entries", "empty password", "leading space"],
)
def test_password_file_is_read_as_by_libpq(url, tmp_path, text, is_found):
    write_private(tmp_path / ".pgpass", text.format(port=parse_target(url).hosts[0][1]))
    assert succeeds(txndb, url) == succeeds(psycopg, url) == is_found


def test_password_file_may_have_a_byte_order_mark_and_calls_an_omitted_host_localhost(url, tmp_path):
    write_private(tmp_path / ".pgpass", f"\ufefflocalhost{ENTRY[1:]}")
    connect_blocking(url.replace("127.0.0.1", ""))


def test_password_file_is_read_only_when_needed_and_must_be_private(url, node_url, tmp_path):
    os.chmod(write_private(tmp_path / ".pgpass", ENTRY), 0o640)
    connect_blocking(node_url)
    with pytest.warns(txndb.ConnectionWarning, match="0600"):
        assert not succeeds(txndb, url)


def test_sources_of_the_password_have_libpqs_precedence(url, monkeypatch, tmp_path):
    right = write_private(tmp_path / ".pgpass", ENTRY)
    monkeypatch.setenv("PGPASSFILE", write_private(tmp_path / "latin", "*:*:*:*:\udce9"))
    with pytest.raises(txndb.InterfaceError, match='latin" is not valid UTF-8'):
        connect_blocking(url)
    connect_blocking(f"{url}?passfile={right}")
    monkeypatch.setenv("PGPASSWORD", "wrong")
    with pytest.raises(txndb.OperationalError, match="came from PGPASSWORD"):
        connect_blocking(f"{url}?passfile={right}")
    txndb.connect(url, password=PASSWORD).close()


@pytest.mark.slow
def test_commands_prompt_if_the_stored_password_is_refused(url, monkeypatch, tmp_path):
    write_private(tmp_path / ".pgpass", "*:*:*:*:wrong")
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.termui.hidden_prompt_func", lambda _: PASSWORD)
    log_in(url).close()
    Database("source", url, None).close()


def test_advertised_address_gets_the_password_of_the_given_host(secured, url, tmp_path):
    write_private(tmp_path / ".pgpass", f"localhost{ENTRY[1:]}")
    url = url.replace("127.0.0.1", "")
    settings = {NODE_SETTING: "0"}
    with txndb.connect(url, options=settings) as conn:
        cluster_id = conn.parameters[CLUSTER_ID_PARAMETER]
    target = parse_target(f"{url}?host=localhost")
    address = host_and_port(secured.node.info.sql)
    _, wire = finish(open_advertised(target, address, cluster_id, settings, BLOCKING))
    wire.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("methods", "users"),
    [
        *[(methods, ["ann"]) for methods in ("scram-sha-256", "!none", "oauth,scram-sha-256")],
        *[(methods, ["trusted"]) for methods in ("none", "!scram-sha-256")],
        *[(methods, ["ann", "trusted"]) for methods in ("none,scram-sha-256", "!password,!md5")],
        *[(methods, []) for methods in ("md5,gss", "none,none", "none,!md5", "none,", "NONE")],
    ],
)
def test_require_auth_admits_the_same_logins_as_libpq(secured, methods, users):
    for driver in (txndb, psycopg) if psycopg.pq.version() >= 180000 else (txndb,):
        urls = {user: secured.url(user, require_auth=methods) for user in ("ann", "trusted")}
        assert [user for user in urls if succeeds(driver, urls[user])] == users


@pytest.mark.parametrize(("code", "method"), [(3, "password"), (5, "md5")])
def test_require_auth_withholds_the_password_from_a_weaker_method(code, method):
    with pytest.raises(txndb.OperationalError, match=f"asks for the method {method}"):
        Login("ann", "sesame", require_auth="scram-sha-256").answer(code, b"salt")
    login = Login("ann", "sesame", require_auth=method)
    assert login.answer(code, b"salt")
    login.must_be_complete()


@pytest.mark.parametrize(
    "setting", ["PGSSLMODE=verify-full", "PGREQUIREAUTH=scram-sha-256", "PGSSLMODE=prefer"]
)
def test_stored_password_is_sent_in_clear_text_only_if_all_variables_are_met(monkeypatch, setting):
    def ask_for_clear_text(listener):
        with listener.accept()[0] as client:
            for answer in (b"N", struct.pack("!cii", b"R", 8, 3)):
                if not client.recv(1000):
                    break
                client.sendall(answer)
            return client.recv(1000)

    name, value = setting.split("=")
    monkeypatch.setenv(name, value)
    monkeypatch.setenv("PGPASSWORD", "sesame")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        received = pool.submit(ask_for_clear_text, listener)
        assert not succeeds(txndb, f"postgresql://ann@127.0.0.1:{listener.getsockname()[1]}/db")
        assert (b"sesame" in received.result()) == (value == "prefer")


def test_negative_timeout_means_none_and_a_parameter_without_a_value_is_refused(node_url):
    assert parse_target(f"{node_url}?connect_timeout=-1").connect_timeout_s is None
    connect_blocking(f"{node_url}?connect_timeout=-1&keepalives_idle=-1")
    for parameter in ("sslmode", "sslmode=", "require_auth"):
        with pytest.raises(txndb.InterfaceError, match="has no value"):
            connect_blocking(f"{node_url}?{parameter}")


def test_embedded_and_simulated_connections_ignore_the_variables(monkeypatch):
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    monkeypatch.setenv("PGREQUIREAUTH", "md5")
    with SimulatedCluster(nodes=1) as world, txndb.connect() as embedded:
        world.connect().close()
        embedded.clone().close()


@pytest.mark.slow
def test_subscription_ignores_the_servers_environment_and_gets_the_password_from_migrate(
    secured, url, monkeypatch, tmp_path
):
    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    with closing(Database("source", f"{url}?require_auth=scram-sha-256", None)) as source:
        from_migrate = source.connection_string_for_peer()
    with closing(Database("source", url.replace("filed", "trusted"), None)) as source:
        assert "password" not in source.connection_string_for_peer()
    files = tmp_path / ".postgresql"
    files.mkdir()
    for name, default in (
        ("other-ca.crt", "root.crt"),
        ("carol.crt", "postgresql.crt"),
        ("carol.key", "postgresql.key"),
    ):
        shutil.copy(secured.certs / name, files / default)
    monkeypatch.setenv("PGPASSFILE", write_private(tmp_path / ".pgpass", ENTRY))
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    monkeypatch.setenv("PGREQUIREAUTH", "md5")
    subscribe = (
        "CREATE SUBSCRIPTION s CONNECTION $${}$$ PUBLICATION of_nothing "
        "WITH (create_slot = false, enabled = false)"
    )
    with txndb.connect(autocommit=True) as embedded:  # Its node has the environment of this process.
        for conninfo, message in (
            (url, "none was given"),
            (url.replace("filed", "carol"), "requires a valid client certificate"),
            (from_migrate.replace("scram-sha-256", "none"), "require_auth=none"),
        ):
            with pytest.raises(txndb.Error, match=message):
                embedded.execute(subscribe.format(conninfo))
        embedded.execute(subscribe.format(from_migrate))
