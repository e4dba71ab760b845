"""The commands never take a host name for a new database, and the shell never changes its session unannounced."""

from contextlib import closing

import pytest
from click.testing import CliRunner

import txndb
from tests.support.client.relay import Relay
from txndb.shell.cli import main
from txndb.shell.commands import dispatch
from txndb.shell.display import Display
from txndb.shell.runner import Failed, Runner
from txndb.shell.script import Script


@pytest.mark.parametrize("name", ["localhost", "db1", "db1/defaultdb", "root@db1", "10.0.0.1", "new.db"])
@pytest.mark.parametrize(
    "command",
    ["sql", "node ls --url", "backup create b --url", "backup restore b --url", "backup list b --url"],
)
def test_no_command_creates_a_database_for_a_name_without_a_path(command, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, [*command.split(), name])
    assert result.exit_code and "txndb://" in result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_only_sql_and_restore_create_a_database_at_a_path(tmp_path, monkeypatch):
    def run(line):
        return CliRunner().invoke(main, line.split(), input="").exit_code

    monkeypatch.chdir(tmp_path)
    for target in ("./new.db", ":memory:"):
        assert run(f"backup create saved --url {target}") == run(f"node ls --url {target}") == 1
    assert not list(tmp_path.iterdir())
    assert run("sql ./new.db") == run("backup create saved --url new.db") == 0
    assert run("backup restore saved --url ./copy.db") == 0


@pytest.mark.parametrize("name", ["localhost", "root@localhost/bank", "127.0.0.1", "::1", "db1.example.com"])
def test_driver_does_not_create_a_database_for_a_host_name(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(txndb.InterfaceError, match="address of a server"):
        txndb.connect(name)


@pytest.fixture
def relay(node_url):
    with closing(Relay(node_url, "defaultdb")) as running:
        yield running


@pytest.fixture
def shown():
    return []


@pytest.fixture
def prompt(relay, shown):
    runner = Runner(
        txndb.connect(relay.url, autocommit=True), Display("csv", shown.append, None), shown.append, dispatch
    )
    runner.typed_data = lambda: iter(())
    yield runner
    runner.conn.close()


@pytest.mark.process
@pytest.mark.parametrize("first", ["SELECT 1;", "\\c"])
def test_script_stops_when_its_connection_is_lost_even_without_state(relay, prompt, shown, first):
    def lines():
        yield from ("\\set ON_ERROR_STOP off", first)
        relay.cut(prompt.conn)
        yield from ("SELECT 'second';", "\\echo third")

    with pytest.raises(Failed):
        prompt.run_script(Script(lines()))
    assert "second" not in "".join(shown) and "third" not in "".join(shown)


@pytest.mark.process
def test_script_reports_a_lost_write_and_exits_with_status_2(relay):
    relay.lose_answer = b"DO\0"
    result = CliRunner().invoke(main, ["sql", relay.url, "-e", "DO $$ BEGIN END $$"])
    assert result.exit_code == 2 and "may or may not have committed" in result.stderr


@pytest.mark.process
def test_prompt_announces_a_new_session_and_waits_for_connect_if_state_was_lost(relay, prompt, shown):
    relay.cut(prompt.conn)
    prompt.feed("SET search_path = mine;\n")
    assert "You are now in a new session" in shown[0]
    relay.cut(prompt.conn)
    for _ in range(2):
        with pytest.raises(Failed):
            prompt.feed("SELECT 1;\n")
        assert "\\c for a new session" in shown[-1]
    prompt.feed("\\c\n")
    assert prompt.run("SELECT 1")
