"""The Helm chart renders what its values ask for, and the plain manifest is generated from it."""

import shutil
import subprocess

import pytest
import yaml

from tests.support.skips import ROOT
from txndb.releases.versions import RELEASE
from txndb.server.cli import start

pytestmark = pytest.mark.slow

DIRECTORY = ROOT / "cluster/kubernetes"
EVERYTHING = (
    "replicas=5,encryptionSecret=key,draining.connectionWaitSeconds=45,"
    "backupVolume.enabled=true,backupVolume.className=nfs,"
    "extraArgs={--set,search_path=a b},podLabels.app=other,storage.className=fast"
)
needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="helm is not installed")


def render(values):
    command = ["helm", "template", "db", DIRECTORY / "chart", "--kube-version=1.30.0", f"--set={values}"]
    return subprocess.run(command, capture_output=True, text=True)


def stateful_set_in(manifest):
    return next(part for part in yaml.safe_load_all(manifest) if part["kind"] == "StatefulSet")["spec"]


def options_of(stateful_set, directory, **environment):
    """Run the container's script with a program in place of txndb, and parse its arguments as `txndb start` does."""
    (directory / "txndb").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (directory / "txndb").chmod(0o700)
    (container,) = stateful_set["template"]["spec"]["containers"]
    environment = {
        "PATH": f"{directory}:/bin:/usr/bin",
        "HOST_IP": "10.0.0.1",
        "POD_IP": "10.1.0.1",
    } | environment
    printed = subprocess.check_output([*container["command"], *container["args"]], env=environment, text=True)
    command, *arguments = printed.splitlines()
    assert command == "start"
    return start.make_context(command, arguments).params


@pytest.mark.quick
def test_manifest_starts_nodes_and_leaves_rollouts_to_the_script(tmp_path):
    stateful_set = stateful_set_in((DIRECTORY / "txndb.yaml").read_text())
    assert stateful_set["updateStrategy"]["type"] == "OnDelete"
    assert not options_of(stateful_set, tmp_path, HOSTNAME="txndb-0")["init"]
    first = options_of(stateful_set, tmp_path, HOSTNAME="txndb-0", MAY_FOUND="yes")
    other = options_of(stateful_set, tmp_path, HOSTNAME="txndb-1", HOLD_VERSION="22", MAY_FOUND="yes")
    assert (first["init"], first["hold_version"], other["init"], other["hold_version"]) == (
        True,
        None,
        False,
        22,
    )
    assert RELEASE.startswith(yaml.safe_load((DIRECTORY / "chart/Chart.yaml").read_text())["version"])


@needs_helm
def test_manifest_is_generated_from_the_chart():
    assert (
        subprocess.check_output([DIRECTORY / "generate"], text=True) == (DIRECTORY / "txndb.yaml").read_text()
    )


@needs_helm
def test_values_reach_the_node(tmp_path):
    stateful_set = stateful_set_in(render(EVERYTHING).stdout)
    options = options_of(stateful_set, tmp_path, HOSTNAME="db-4")
    assert options["join"].count(".db:7433") == 5 and options["settings"] == ("search_path=a b",)
    assert str(options["key_file"]) == "/encryption/key" and options["connection_wait_seconds"] == 45
    assert stateful_set["template"]["spec"]["terminationGracePeriodSeconds"] == 80
    assert stateful_set["template"]["metadata"]["labels"] == {"app": "db"}


@needs_helm
@pytest.mark.parametrize("values", ["replicas=2", "replica=5", "zones.whenUnsatisfiable=never"])
def test_wrong_values_are_refused(values):
    assert "schema" in render(values).stderr


@pytest.mark.quick
@pytest.mark.parametrize(
    ("host", "pod", "listener", "chronyd"),
    [("10.0.0.1", "10.1.0.1", "0.0.0.0", "10.0.0.1"), ("fd00::1", "fd01::1", "[::]", "[fd00::1]")],
)
def test_node_listens_in_the_address_family_of_its_pod(tmp_path, host, pod, listener, chronyd):
    stateful_set = stateful_set_in((DIRECTORY / "txndb.yaml").read_text())
    options = options_of(stateful_set, tmp_path, HOSTNAME="txndb-1", HOST_IP=host, POD_IP=pod)
    assert [options[name].rpartition(":")[0] for name in ("sql", "rpc", "http")] == [listener] * 3
    assert options["clock"] == f"auto,chronyd={chronyd}:323"


@needs_helm
def test_defaults_need_no_shared_volume_and_fit_a_resource_quota():
    manifest = render("replicas=3").stdout
    pod = stateful_set_in(manifest)["template"]["spec"]
    assert "ReadWriteMany" not in manifest
    assert all(container["resources"]["requests"] for container in pod["initContainers"] + pod["containers"])
    assert "must name a storage class" in render("backupVolume.enabled=true").stderr


@needs_helm
def test_only_an_installation_allows_the_founding_of_a_cluster():
    def config_maps(manifest):
        return [
            part["metadata"]["name"] for part in yaml.safe_load_all(manifest) if part["kind"] == "ConfigMap"
        ]

    assert config_maps(render("replicas=3").stdout) == ["db-founding"]
    assert config_maps((DIRECTORY / "txndb.yaml").read_text()) == []


@needs_helm
def test_first_pod_founds_a_cluster_only_until_the_backup_volume_has_its_marker(tmp_path):
    stateful_set = stateful_set_in(render(EVERYTHING).stdout.replace("/backups", str(tmp_path)))
    (container,) = stateful_set["template"]["spec"]["containers"]
    container["args"][0] = container["args"][0].replace("/encryption/key", __file__)
    first = options_of(stateful_set, tmp_path, HOSTNAME="db-0")
    assert first["init"]
    first["ready_file"].touch()
    assert not options_of(stateful_set, tmp_path, HOSTNAME="db-0")["init"]
