"""The examples with which the guides to operating a cluster begin run as printed, and have the promised result.

Only their addresses, paths and ids are replaced. `test_recovery.py` runs the recovery guide's. Kubernetes and the
package index are not available, so shell functions stand in for kubectl, helm and pip.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import pytest
import yaml
from cryptography import x509

import txndb
from tests.support.backup.cloud import cloud as cloud
from tests.support.backup.databases import one as one
from tests.support.backup.databases import rows
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.encrypted_disks import count_in_image, mounted_image
from tests.support.skips import ROOT
from tests.support.terminal import READY, Terminal
from tests.support.waiting import wait_until
from txndb.cluster.policy import Policy
from txndb.releases.versions import BINARY_VERSION, RELEASE
from txndb.tools.localcluster import HOST, LocalCluster, free_port, wait_replicated

pytestmark = pytest.mark.slow

BLOCK = re.compile(r"^```\w+\n(.*?)^```", re.MULTILINE | re.DOTALL)
SEARCH_PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"


def needs(program):
    return pytest.mark.skipif(
        not shutil.which(program, path=SEARCH_PATH), reason=f"{program} is not installed"
    )


def replaced(text, replacements):
    """Make all replacements in one pass, so that none applies to the result of another."""
    if not replacements:
        return text
    return re.sub("|".join(map(re.escape, replacements)), lambda match: str(replacements[match[0]]), text)


def example(guide, replacements=None, *, number=0):
    text = (ROOT / f"docs/guides/{guide}.md").read_text("utf-8")
    return replaced(BLOCK.findall(text)[number], replacements).strip()


def statements(guide, replacements=None):
    return example(guide, replacements).splitlines()


def query(url, sql):
    with closing(txndb.connect(url, autocommit=True)) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else None


def node_url(terminal, database="defaultdb"):
    return f"txndb://root@{HOST}:{terminal.ports['7432']}/{database}"


def run_script(script, directory):
    environment = os.environ | {"PATH": SEARCH_PATH}
    return subprocess.check_output(["bash", "-ec", script], cwd=directory, env=environment, text=True)


def new_terminal(directory):
    ports = {port: str(free_port()) for port in ("7432", "7433", "7480")}
    return closing(Terminal(directory, ports, waits_for_each_node=True))


@pytest.fixture
def terminal(tmp_path):
    with new_terminal(tmp_path) as terminal:
        yield terminal


@pytest.fixture(scope="module")
def cluster_terminal(tmp_path_factory):
    """Yield a terminal whose ports are those of the first of three running nodes."""
    directory = tmp_path_factory.mktemp("guides")
    with LocalCluster(directory, 3) as cluster:
        wait_replicated(cluster.nodes)
        first = cluster.nodes[0].info
        addresses = {"7432": first.sql, "7433": first.rpc, "7480": first.http}
        ports = {port: address.rpartition(":")[2] for port, address in addresses.items()}
        with closing(Terminal(directory, ports, waits_for_each_node=True)) as terminal:
            yield terminal
        cluster.kill()


def test_jobs_guide_waits_for_a_detached_backup(one, tmp_path):
    start, wait = statements("jobs", {"/var/backups/txndb": tmp_path})
    [(job_id,)] = rows(one, start)
    [job] = rows(one, wait.replace("17", str(job_id)))
    assert job[0] == job_id and "succeeded" in job
    assert len(rows(one, f"SHOW BACKUPS IN '{tmp_path}'")) == 1


def test_cron_guide_schedules_and_unschedules_a_job(one):
    install, schedule, list_runs, unschedule = statements("cron")
    one.execute(install)
    one.execute(schedule)
    assert rows(one, "SELECT schedule, command, active FROM cron.job") == [("0 3 * * *", "ANALYZE", True)]
    one.execute(list_runs)
    assert rows(one, unschedule) == [(True,)]
    assert rows(one, "TABLE cron.job") == []


@pytest.mark.quick
def test_overload_guide_gives_roles_a_weight_and_a_limit(one):
    one.execute("CREATE USER checkout; CREATE USER reports")
    one.execute(example("overload"))
    assert rows(one, "SELECT rolname, rolconfig FROM pg_roles WHERE rolconfig IS NOT NULL ORDER BY 1") == [
        ("checkout", ["txndb.cpu_weight=400"]),
        ("reports", ["txndb.cpu_limit=25"]),
    ]
    assert rows(one, "SHOW txndb.cpu_weight") == [("100",)]


@pytest.mark.quick
def test_sizing_guide_reports_the_size_of_the_data(one):
    one.execute("CREATE TABLE events AS SELECT repeat(md5(k::text), 16) FROM generate_series(1, 1000) k")
    [(size,)] = rows(one, example("sizing"))
    assert size.endswith(" kB") and 400 < int(size.split()[0]) < 1000


def test_placement_guide_moves_replicas_and_the_lease():
    localities = ["region=us,zone=a", *(f"region=eu,zone={zone}" for zone in "edcba")]
    world = LeaseWorld(started=6, machines=6, localities=localities, policy=Policy())
    world.at(1, "CREATE TABLE accounts (id int PRIMARY KEY)", *statements("placement"))
    world.wait(60)
    [placement] = world.at(1, "SHOW RANGES FROM TABLE accounts")
    *_, leaseholder, replicas = placement
    assert (leaseholder, replicas) == (6, "{2,3,4,5,6}")


@pytest.mark.process
@needs("curl")
def test_monitoring_guide_reads_health_and_metrics(cluster_terminal):
    output = cluster_terminal.run_block("sh", example("monitoring", cluster_terminal.ports))
    assert re.search("^txndb_serving 1", output, re.MULTILINE)
    assert re.search("^ok$", output, re.MULTILINE)


@pytest.mark.process
def test_backup_guide_restores_a_database_under_a_new_name(cluster_terminal, tmp_path):
    full, incremental, restore = statements("backup", {"/var/backups/txndb": tmp_path})
    query(node_url(cluster_terminal), "CREATE DATABASE shop")
    query(node_url(cluster_terminal, "shop"), "CREATE TABLE orders AS SELECT 1 AS id")
    cluster_terminal.run(full)
    query(node_url(cluster_terminal, "shop"), "INSERT INTO orders VALUES (2)")
    cluster_terminal.paste([incremental, restore])
    assert query(node_url(cluster_terminal, "shop_copy"), "TABLE orders ORDER BY id") == [(1,), (2,)]


@pytest.mark.process
def test_operating_guide_replaces_a_node(cluster_terminal):
    output = cluster_terminal.run_block("sh", example("operating", cluster_terminal.ports))
    assert "decommissioned" in output
    replicas = query(node_url(cluster_terminal), "SELECT replicas FROM txndb_internal.ranges")
    assert {frozenset(nodes) for (nodes,) in replicas} == {frozenset({1, 2, 4})}


@pytest.mark.process
def test_configuration_guide_sets_a_limit_and_a_default(terminal):
    terminal.run_block("sh", f"{example('configuration')} &")
    assert query(node_url(terminal), "SHOW statement_timeout") == [("1min",)]
    assert query(node_url(terminal), "SHOW max_connections") == [("200",)]


@pytest.mark.process
@needs("curl")
def test_upgrade_guide_holds_the_cluster_version_until_it_is_finalized(terminal):
    """A node that is held from its first start stands in for the old release, which `test_upgrade.py` runs."""

    def cluster_version():
        with urlopen(f"http://{HOST}:{terminal.ports['7480']}/metrics") as page:
            return int(re.search(rb"^txndb_cluster_version (\d+)", page.read(), re.MULTILINE)[1])

    start, wait_until_ready = statements("upgrades", terminal.ports)
    hold = re.search(r"--hold-version (\d+)", start)
    terminal.paste([start])
    terminal.run("kill $!; wait")
    terminal.paste([start, wait_until_ready])
    assert cluster_version() == int(hold[1]) < BINARY_VERSION
    terminal.run("kill $!; wait")
    terminal.paste([start.replace(hold[0], ""), wait_until_ready])
    wait_until(lambda: cluster_version() == BINARY_VERSION)


@pytest.mark.process
def test_object_store_guide_backs_up_with_the_machines_identity(cloud, tmp_path):
    # The terminal starts after the fixture `cloud`, to inherit its endpoints.
    with new_terminal(tmp_path) as terminal:
        terminal.run_block("sh", example("object-stores"))
    assert cloud.objects and all(name.startswith("cluster/") for name in cloud.objects)
    *_, headers = cloud.requests[-1]
    assert cloud.token in str(headers) and "/eu-west-1/" in headers["Authorization"]


@pytest.mark.process
@needs("openssl")
def test_encryption_guide_leaves_no_plain_text_on_the_disk(tmp_path):
    script = example("encryption", {"/etc/txndb": tmp_path, "/var/lib/txndb": "n1"})
    with mounted_image(tmp_path) as disk, new_terminal(disk) as terminal:
        terminal.run_block("sh", f"{script} &")
        query(node_url(terminal), "CREATE TABLE notes AS SELECT 'a secret row' AS text")
        terminal.run("echo a plain file > control")
        assert count_in_image(disk, b"a plain file") and not count_in_image(disk, b"a secret row")


@pytest.mark.process
@needs("haproxy")
def test_security_guide_sets_up_a_cluster_that_the_load_balancing_guide_reaches(terminal, tmp_path):
    hosts = {f"10.0.0.{number}": f"127.0.0.{number}" for number in (1, 2, 3)}
    ports = terminal.ports
    terminal.run_block("sh", example("security", hosts))
    # Commands that end with & would get other addresses from the terminal, so they run in subshells.
    for host in hosts.values():
        addresses = {
            "10.0.0.1,10.0.0.2,10.0.0.3": ",".join(f"{peer}:{ports['7433']}" for peer in hosts.values()),
            "10.0.0.1": host,
            "0.0.0.0": host,
            "n1": host,
            "--init": "--init" if host == HOST else "",
        }
        start = example("security", addresses | ports, number=1)
        terminal.run(f"({start} > {host}.log 2>&1 &)")
    wait_until(lambda: sum(READY in log.read_text() for log in tmp_path.glob("*.log")) == len(hosts))
    set_password = example("security", {"10.0.0.1": f"{HOST}:{ports['7432']}"}, number=2)
    terminal.run(f"printf 'secret\\nsecret\\n' | {set_password}")

    balancer_port = free_port()
    local = {":5432": f"{HOST}:{balancer_port}", "user haproxy": "", "group haproxy": ""}
    configuration = (ROOT / "cluster/load-balancing/haproxy.cfg").read_text()
    (tmp_path / "haproxy.cfg").write_text(replaced(configuration, local | hosts | ports))
    balancer, connect = statements(
        "load-balancing", {"app@db.example.com:5432": f"root:secret@{HOST}:{balancer_port}"}
    )
    terminal.run(f"(PATH=$PATH:/usr/sbin {balancer})")
    wait_until(lambda: socket.create_connection((HOST, balancer_port)).close() is None)
    output = terminal.run(f"{connect} --format json -e 'SELECT count(*) AS nodes FROM txndb_internal.nodes'")
    assert re.search(r'"nodes": ?3', output), output


@pytest.mark.process
def test_kubernetes_guide_makes_the_secret_that_the_manifest_mounts(tmp_path):
    stand_ins = 'kubectl() { echo "kubectl $*"; }; helm() { echo "helm $*"; }'
    output = run_script(f"{stand_ins}\n{example('kubernetes')}", tmp_path)
    secret, directory = re.search(r"kubectl create secret generic (\S+) --from-file (\S+)", output).groups()
    chart, value = re.search(r"helm install txndb (\S+) --set (\w+)=", output).groups()
    assert value in yaml.safe_load((ROOT / chart / "values.yaml").read_text())
    manifest = (ROOT / "cluster/kubernetes/txndb.yaml").read_text()
    assert f"secretName: {secret}," in manifest
    certificate = x509.load_pem_x509_certificate((tmp_path / directory / "node.crt").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    pods = re.findall(r"txndb-\d\.txndb", manifest)
    assert pods and {"txndb-sql", *pods} <= set(names.get_values_for_type(x509.DNSName))


@pytest.mark.process
def test_installation_guide_installs_into_the_new_environment(tmp_path):
    stand_in = 'pip() { echo "pip $* into $VIRTUAL_ENV"; }'
    output = run_script(f"{stand_in}\n{example('install')}", tmp_path)
    constraints, environment = re.search(r"pip install -c (\S+) \. into (.*)", output).groups()
    assert (ROOT / constraints).is_file() and (Path(environment) / "bin/pip").is_file()
    assert f"txndb, version {RELEASE}" in output


@pytest.mark.quick
@needs("chronyd")
def test_clock_guide_has_a_valid_configuration_of_chrony(tmp_path):
    """With `-p`, chronyd only parses and prints the file. `test_chrony.py` reads the reports of a running one."""
    (tmp_path / "chrony.conf").write_text(example("clocks"))
    printed = run_script('chronyd -p -f "$PWD/chrony.conf"', tmp_path)
    assert printed.splitlines() == statements("clocks")
