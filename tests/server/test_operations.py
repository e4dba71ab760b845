"""An operator's routine on three secured and encrypted nodes, which the clients must not notice."""

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import psycopg
import pytest
from cryptography import x509

import txndb
from tests.support.encrypted_disks import count_in_image, mounted_image, new_key, write_keys
from tests.support.waiting import wait_until
from txndb.tls.authority import files_of, new_node, save
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import HOST, LocalCluster, wait_replicated

pytestmark = pytest.mark.slow

MARK = "a confidential payment"
PAYMENTS_PER_CONNECTION = 20
LOCATION = "s3://backups/cluster"
SUCCEEDED = "SELECT count(*) FROM txndb_internal.jobs WHERE status = 'succeeded' AND schedule_id IS NOT NULL"


@pytest.fixture
def object_store(monkeypatch):
    from moto.server import ThreadedMotoServer

    server = ThreadedMotoServer(HOST, 0, verbose=False)
    server.start()
    endpoint = f"http://{HOST}:{server.get_host_and_port()[1]}"
    urlopen(Request(f"{endpoint}/backups", method="PUT")).close()
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    yield
    server.stop()


def value(node, sql):
    with closing(txndb.connect(node.url, autocommit=True)) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


def pay(cluster, keyring, stop):
    """Make payments until `stop`, on connections that are renewed as in a pool. Return how many were made."""
    count = 0
    while not stop.is_set():
        addresses = ",".join(node.info.sql for node in list(cluster.nodes) if node.is_running)
        query = urlencode({**keyring.parameters, "load_balance_hosts": "random"})
        with psycopg.connect(f"postgresql://root@{addresses}/defaultdb?{query}") as connection:
            for _ in range(PAYMENTS_PER_CONNECTION):
                connection.execute("INSERT INTO payments (purpose) VALUES (%s)", [MARK])
                connection.commit()
                count += 1
    return count


def serial_number_of(node, keyring):
    host, port = node.info.http.split(":")
    with urlopen(f"https://{host}:{port}/healthz", context=keyring.monitoring) as answer:
        certificate = answer.fp.raw._sock.getpeercert(binary_form=True)
    return x509.load_der_x509_certificate(certificate).serial_number


def take_scheduled_backup(node):
    """Wait until the schedule has completed a backup that began after this call."""
    began = value(node, "SELECT now()::text")
    wait_until(lambda: value(node, f"{SUCCEEDED} AND created > '{began}'"), bound_s=150)


@pytest.mark.long(reason="Other tests cover each of these operations, without waiting for a schedule.")
@pytest.mark.process
def test_backups_rotations_and_a_replacement_give_clients_no_error(tmp_path, object_store):
    keyring = Keyring(tmp_path / "certs")
    old_key, key = new_key(), new_key()
    key_file = write_keys(tmp_path / "key", old_key)
    options = [f"--encryption-key-file={key_file}", "--connection-wait-seconds=20", "--memory=512MB"]
    stop = threading.Event()
    with mounted_image(tmp_path) as disk, LocalCluster(disk, 3, options, keyring) as cluster:
        admin, _, leaving = cluster.nodes
        wait_replicated(cluster.nodes)
        value(admin, "CREATE TABLE payments (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), purpose text)")
        secret = f"encryption_key = '{'5a' * 32}'"
        schedule = f"CREATE SCHEDULE s FOR BACKUP INTO '{LOCATION}' WITH {secret} RECURRING '* * * * *'"
        value(admin, f"{schedule} WITH SCHEDULE OPTIONS first_run = 'now', retention = '1 day'")
        with ThreadPoolExecutor(2) as pool:
            clients = [pool.submit(pay, cluster, keyring, stop) for _ in range(2)]
            try:
                wait_until(lambda: value(admin, SUCCEEDED))

                renewed = new_node(keyring.authority, (), 30)
                save(keyring.directory, files_of(renewed, "node"))
                write_keys(key_file, key, old_key)
                assert value(admin, "SELECT pg_reload_conf()")
                write_keys(key_file, key)
                serial_numbers = {serial_number_of(node, keyring) for node in cluster.nodes}
                assert serial_numbers == {renewed.chain[0].serial_number}

                cluster.add()
                command = [sys.executable, "-m", "txndb.shell.cli", "node", "decommission"]
                subprocess.run(
                    [*command, str(leaving.info.node), "--url", admin.url], check=True, timeout=120
                )
                assert leaving.process.wait(60) == 0
                assert admin.stop() == 0  # Only the new key opens its directory now.
                cluster.restart(admin)
            finally:
                stop.set()
        count = sum(client.result() for client in clients)
        assert count > PAYMENTS_PER_CONNECTION and value(admin, "SELECT count(*) FROM payments") == count
        take_scheduled_backup(admin)
        value(
            admin,
            f"RESTORE TABLE payments FROM LATEST IN '{LOCATION}' WITH new_table_name = 'restored', {secret}",
        )
        assert value(admin, "SELECT count(*) FROM restored") == count
        assert not count_in_image(disk, MARK.encode())
