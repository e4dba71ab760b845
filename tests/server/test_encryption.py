"""Nodes keep their data in directories that the kernel encrypts, and never fall back to plain text."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest
from click.testing import CliRunner

import txndb
from tests.support.encrypted_disks import count_in_image, mounted_image, new_key, write_keys
from tests.support.waiting import wait_until
from txndb.exceptions import StoreError
from txndb.host import fscrypt
from txndb.server.disk.encryption import INNER, RECORD, EncryptedDirectory, opened_for_repair
from txndb.server.disk.encryption_keys import KeyFile
from txndb.shell.cli import main
from txndb.tools.localcluster import LocalCluster

MARK = "a secret row"
KEY = new_key()
OTHER_USER = 65534


@pytest.fixture(scope="module")
def shared_disk(tmp_path_factory):
    with mounted_image(tmp_path_factory.mktemp("encryption")) as disk:
        yield disk


@pytest.fixture
def directory(shared_disk, tmp_path):
    return EncryptedDirectory(shared_disk / tmp_path.name, write_keys(tmp_path / "key", KEY))


def query(node, sql):
    with closing(txndb.connect(node.url, autocommit=True)) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else None


def is_locked(directory):
    """Whether the kernel lacks the key, so that no file can be created."""
    try:
        (directory.inner_path / ".probe").touch()
    except OSError:
        return True
    return False


def write_data(directory):
    with directory.unlocked(print):
        (directory.inner_path / "file").write_text(MARK)


def read_data(directory):
    with directory.unlocked(print):
        return (directory.inner_path / "file").read_text()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("variant", ["encrypted", "plain", "sqlite"])
def test_raw_image_has_no_row_text_from_logs_tables_spills_or_columnar_copies(tmp_path, variant):
    options = ["--limit=statement_memory_bytes=1MB", "--limit=write_buffer_bytes=64kB"]
    if variant != "plain":
        options += ["--encryption-key-file", str(write_keys(tmp_path / "key", KEY))]
    if variant == "sqlite":
        options += ["--store=sqlite"]
    with mounted_image(tmp_path) as disk:
        cluster = LocalCluster(disk, 0, options)
        node = cluster.define_node(environment={"TMPDIR": str(disk)})
        with cluster, closing(txndb.connect(node.url)) as connection:
            rows = f"SELECT g, '{MARK}' || repeat(md5(g::text), 20) AS v FROM generate_series(1, 4000) g"
            connection.execute(f"CREATE TABLE t AS {rows}; CREATE INDEX ON t (v)")
            connection.commit()
            query(node, "ALTER DATABASE defaultdb SET txndb.columnar = on")
            assert query(node, "SELECT count(*) FROM t WHERE v LIKE '%secret%'") == [(4000,)]
            assert list(disk.glob("**/copies.duckdb"))
            connection.execute("UPDATE t SET v = v || '!'")
            connection.execute("DECLARE sorted CURSOR FOR SELECT v FROM t ORDER BY -g; FETCH sorted")
            open_files = [os.path.realpath(file) for file in os.scandir(f"/proc/{node.info.pid}/fd")]
            assert any(name.startswith(str(disk)) and name.endswith("(deleted)") for name in open_files)
            assert bool(count_in_image(disk, MARK.encode())) == (variant == "plain")
            node.kill()
            cluster.restart(node)
            assert query(node, "SELECT count(*) FROM t") == [(4000,)]
        assert bool(count_in_image(disk, MARK.encode())) == (variant == "plain")
        assert not count_in_image(disk, KEY.encode())


def test_last_user_locks_the_directory(directory):
    with ExitStack() as worker:
        with directory.unlocked(print):
            worker.enter_context(directory.in_use(print))
        (directory.inner_path / "file").write_text(MARK)
    assert is_locked(directory) and os.listdir(directory.inner_path) != ["file"]
    assert read_data(directory) == MARK


def test_directory_in_use_is_refused_before_the_key_is_claimed_again(directory, monkeypatch):
    with directory.unlocked(print):
        monkeypatch.setattr(fscrypt, "add_key", lambda *_: pytest.fail("the key was claimed"))
        for opening in (
            directory.unlocked(print),
            opened_for_repair(directory.path, directory.key_file, print),
        ):
            with pytest.raises(StoreError, match="is in use"), opening:
                pass
        assert not is_locked(directory)
    assert is_locked(directory)


def test_repair_does_not_rotate_the_key(directory):
    write_data(directory)
    record = (directory.path / RECORD).read_bytes()
    write_keys(directory.key_file, new_key(), KEY)
    with opened_for_repair(directory.path, directory.key_file, print) as path:
        assert (path / "file").read_text() == MARK
    assert (directory.path / RECORD).read_bytes() == record and is_locked(directory)


def test_root_may_not_repair_the_directory_of_another_user(directory, tmp_path):
    write_data(directory)
    (tmp_path / "engine").touch()
    for record, key_file in ((directory.path / RECORD, directory.key_file), (tmp_path / "engine", None)):
        os.chown(record, OTHER_USER, -1)
        with (
            pytest.raises(StoreError, match="belongs to another user"),
            opened_for_repair(record.parent, key_file, print),
        ):
            pass


def test_file_that_stays_open_is_reported(directory):
    events = []
    with ExitStack() as other_program, directory.unlocked(events.append):
        other_program.enter_context(open(directory.inner_path / "file", "w"))
    assert events[-1].startswith("warning: ") and "still open" in events[-1]


def test_claim_of_another_user_is_reported(directory):
    events = []
    with directory.unlocked(events.append):
        master_key, _ = KeyFile(directory.key_file).unwrap(directory.path / RECORD)
        directory.path.chmod(0o755)
        claim = f"""
import os, pathlib
from txndb.host import fscrypt
os.chdir({str(directory.path)!r})
os.setuid({OTHER_USER})
fscrypt.add_key(pathlib.Path(), {master_key!r})
"""
        subprocess.run([sys.executable, "-c", claim], check=True)
    assert events[-1].startswith("warning: ") and "another user" in events[-1]


def test_rotation_rewrites_only_the_record(directory):
    write_data(directory)
    second = new_key()
    events = []
    with directory.unlocked(print):
        written = (directory.inner_path / "file").stat()
        write_keys(directory.key_file, second)
        with pytest.raises(StoreError, match="lacks the key"):
            directory.rotate(events.append)
        write_keys(directory.key_file, second, KEY)
        directory.rotate(events.append)
        directory.rotate(events.append)
        assert (directory.inner_path / "file").stat().st_ctime_ns == written.st_ctime_ns
    assert len(events) == 1 and "rotated" in events[0]
    write_keys(directory.key_file, KEY)
    with pytest.raises(StoreError, match="lacks the key"):
        read_data(directory)
    write_keys(directory.key_file, second)
    assert read_data(directory) == MARK


def test_interrupted_creation_is_repeated(directory, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", lambda *_: os.mkdir("/"))
        with pytest.raises(StoreError):
            write_data(directory)
    write_data(directory)
    assert read_data(directory) == MARK


def lose_record(directory):
    (directory.path / RECORD).unlink()


def damage_record(directory):
    record = directory.path / RECORD
    record.write_text(record.read_text().replace('"wrapped_key":"', '"wrapped_key":"AAAA'))


def swap_record(directory):
    other = EncryptedDirectory(directory.path.with_suffix(".other"), directory.key_file)
    write_data(other)
    shutil.copy(other.path / RECORD, directory.path)


def copy_files(directory):
    with directory.unlocked(print):
        shutil.copytree(directory.inner_path, directory.path / "copy")
        shutil.rmtree(directory.inner_path)
    (directory.path / "copy").rename(directory.inner_path)


def make_plain(directory):
    shutil.rmtree(directory.path)
    (directory.path / "log").mkdir(parents=True)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lose_record, "has lost its file"),
        (damage_record, "is damaged"),
        (swap_record, "belongs to another data directory"),
        (copy_files, "is not encrypted"),
        (make_plain, "holds files that are not encrypted"),
    ],
)
def test_unsafe_directory_is_refused_with_a_remedy(directory, change, message):
    write_data(directory)
    change(directory)
    names = sorted(directory.path.rglob("*"))
    with pytest.raises(StoreError, match=message) as raised:
        write_data(directory)
    assert raised.value.hint and sorted(directory.path.rglob("*")) == names


def test_file_system_without_the_feature_is_refused_and_stays_empty(tmp_path):
    with mounted_image(tmp_path, "^encrypt") as disk:
        with pytest.raises(StoreError, match="cannot encrypt") as raised:
            write_data(EncryptedDirectory(disk, write_keys(tmp_path / "key", KEY)))
        assert "tune2fs" in raised.value.hint and os.listdir(disk) == ["lost+found"]


def test_encrypted_directory_does_not_open_without_its_key(directory):
    write_data(directory)
    with pytest.raises(txndb.Error, match="is encrypted"):
        txndb.connect(str(directory.path))
    assert sorted(os.listdir(directory.path)) == [INNER, RECORD]


@pytest.mark.parametrize(
    "content",
    [
        KEY.encode(),
        f"\ufeff# The key of 2027.\r\n\r\n  {KEY} \r\n".encode(),
        f"{KEY}\r\n".encode("utf-16"),
    ],
    ids=["no newline", "Windows", "PowerShell"],
)
def test_key_file_may_be_saved_in_any_usual_way(tmp_path, content):
    path = write_keys(tmp_path / "key", KEY)
    fingerprint = KeyFile(path).current.fingerprint
    path.write_bytes(content)
    assert KeyFile(path).current.fingerprint == fingerprint


@pytest.mark.parametrize(
    ("content", "mode", "message"),
    [
        (b"", 0o600, "holds no key"),
        (b"hunter2\n", 0o600, "line 1 .* at least 32"),
        (bytes(range(200, 232)), 0o600, "is not text"),
        (b"k" * 32, 0o644, "chmod 600"),
    ],
)
def test_unusable_key_file_is_refused_before_anything_is_created(tmp_path, content, mode, message):
    path = tmp_path / "key"
    path.write_bytes(content)
    path.chmod(mode)
    with pytest.raises(StoreError, match=message):
        write_data(EncryptedDirectory(tmp_path / "data", path))
    with pytest.raises(StoreError, match="inside the data directory"):
        write_data(EncryptedDirectory(tmp_path, path))
    assert os.listdir(tmp_path) == ["key"]


@pytest.mark.slow
@pytest.mark.process
def test_machine_with_two_processes_rotates_on_sighup_and_can_be_repaired(shared_disk, tmp_path):
    key_file = write_keys(tmp_path / "key", KEY)
    key_option = ["--encryption-key-file", str(key_file)]
    second = new_key()
    with LocalCluster(shared_disk / "machine", 1, ["--processes=2", *key_option]) as cluster:
        (node,) = cluster.nodes
        directory = EncryptedDirectory(node.directory / "data", key_file)
        query(node, "CREATE TABLE t AS SELECT 1")
        command = [sys.executable, "-m", "txndb.server", "start", "--data", directory.path, "--processes=2"]
        assert "is encrypted" in subprocess.run(command, capture_output=True, text=True).stderr
        assert "in use" in subprocess.run([*command, *key_option], capture_output=True, text=True).stderr
        assert not is_locked(directory)
        write_keys(key_file, second, KEY)
        node.send_signal(signal.SIGHUP)
        wait_until(lambda: "rotated the encryption key" in node.log_path.read_text())
        write_keys(key_file, second)
        node.kill()
        wait_until(lambda: is_locked(directory))  # The last worker removes the key.
        for arguments in (
            ["time-offset", "--data", directory.path],
            ["recover", "--lost=9", "--data", directory.inner_path / "processes/2"],
        ):
            command = [sys.executable, "-m", "txndb.shell.cli", "node", *arguments, *key_option]
            done = subprocess.run(command, capture_output=True, text=True)
            assert "is encrypted with the key" in done.stdout and "data directory" not in done.stderr, done
        cluster.restart(node)
        assert query(node, "TABLE t") == [(1,)]
    assert (
        is_locked(directory)
        and "stay readable" not in node.log_path.read_text().rpartition("encrypted with")[2]
    )


@pytest.mark.slow
@pytest.mark.process
def test_no_node_makes_a_plain_backup_of_an_encrypted_store_unasked(directory, tmp_path):
    def schedule(name, options=""):
        return f"CREATE SCHEDULE {name} FOR BACKUP INTO '{tmp_path / name}' {options} RECURRING '@yearly'"

    with LocalCluster(directory.path, 1) as cluster:
        (plain,) = cluster.nodes
        encrypted = cluster.define_node(["--encryption-key-file", str(directory.key_file)])
        cluster.restart(encrypted)
        for node in (encrypted, plain):
            for statement in (f"BACKUP INTO '{tmp_path / 'b'}'", schedule("later")):
                with pytest.raises(txndb.Error, match="or the option unencrypted") as refusal:
                    query(node, statement)
                assert refusal.value.sqlstate == "55000"
        command = ["backup", "create", str(tmp_path / "b"), "--url", str(encrypted.directory / "data")]
        assert "or --unencrypted" in CliRunner().invoke(main, command).output
        assert CliRunner().invoke(main, [*command, "--unencrypted"]).exit_code == 0
        assert query(plain, f"BACKUP INTO '{tmp_path / 'c'}' WITH encryption_key = '{'ab' * 32}'")
        cluster.kill()
