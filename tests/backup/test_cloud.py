"""Locations in S3, GCS and Azure, and their credentials, against a server on the loopback interface."""

import asyncio
import json

import psycopg
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support.backup.cloud import AZURE_KEY, cloud, private_key_text  # noqa: F401
from tests.support.backup.databases import rows
from txndb.exceptions import SqlError
from txndb.primitives.ids import make_timestamp
from txndb.resources.limits import NodeLimits
from txndb.server.backup_locations import buckets
from txndb.server.backup_locations.cloud_access import CloudAccess
from txndb.server.backup_locations.locations import open_location
from txndb.sql.backup.archive import (
    Archive,
    BackupTarget,
    BackupWriter,
    CredentialsError,
    Manifest,
    RefusedFileError,
)
from txndb.sql.backup.encryption import Keyring
from txndb.sql.backup.links import name_prefix
from txndb.sql.backup.retention import delete_expired
from txndb.sql.catalog.activity import CopyProgress
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow

# ruff: noqa: F811

WITH_IDENTITY = CloudAccess(uses_identity=True)
AZURE_APPLICATION = {"AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant"}
TOKENS = {
    "s3": "export AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY='secret'\n\n# A comment.\nAWS_SESSION_TOKEN={}\n",
    "gs": "GOOGLE_BEARER_TOKEN={}",
    "azure": 'AZURE_STORAGE_SAS_TOKEN="sv=1&sig={}"',
}
"""The content of a credentials file for each store."""
STATIC = {
    "s3": {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"},
    "gs": {"GOOGLE_BEARER_TOKEN": "sesame-1"},
    "azure": {"AZURE_STORAGE_ACCOUNT_KEY": AZURE_KEY},
}
IDENTITIES = {
    "instance": ("s3", {}, "/latest/meta-data/iam/security-credentials/name"),
    "pod": (
        "s3",
        {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": "{url}/v1/credentials",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "{file}",
        },
        "/v1/credentials",
    ),
    "web": (
        "s3",
        {"AWS_WEB_IDENTITY_TOKEN_FILE": "{file}", "AWS_ROLE_ARN": "role", "AWS_CA_BUNDLE": "{ca}"},
        "/sts",
    ),
    "gce": ("gs", {}, "/computeMetadata/v1/instance/service-accounts/default/token"),
    "managed": ("azure", {}, "/managed"),
    "workload": (
        "azure",
        {"AZURE_FEDERATED_TOKEN_FILE": "{file}", **AZURE_APPLICATION},
        "/tenant/oauth2/v2.0/token",
    ),
}
"""For each kind of identity: its store, its variables, and the path at which it gets a token."""


def set_variables(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))


def write(location):
    asyncio.run(location.write("a", b"data"))


def refusal_of(action, *arguments):
    """Return the error that `action` raises, after checking that it shows no secret."""
    with pytest.raises(SqlError) as caught:
        action(*arguments)
    assert "sesame" not in f"{caught.value.message} {caught.value.detail} {caught.value.hint}"
    return caught.value


@pytest.fixture(params=IDENTITIES)
def identity(request, cloud, monkeypatch, tmp_path):
    """Give the machine or pod an identity, and return a location's address and the path of the token's request."""
    scheme, variables, path = IDENTITIES[request.param]
    (tmp_path / "token").write_text("sesame-0")
    places = {"url": cloud.url, "file": tmp_path / "token", "ca": cloud.certificate_path}
    set_variables(monkeypatch, {name: value.format(**places) for name, value in variables.items()})
    return f"{scheme}://bucket", path


def test_the_fixture_intercepts_requests_for_any_other_host_name(cloud, monkeypatch):
    other_name = cloud.url.replace("127.0.0.1", "localhost")
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", other_name)
    refusal_of(write, open_location("s3://bucket", access=WITH_IDENTITY))
    assert set(cloud.stray_requests) == {f"{other_name}/latest/api/token"}
    cloud.stray_requests.clear()


def test_an_identity_is_used_only_when_the_operator_allows_it(cloud, identity):
    address, token_path = identity
    error = refusal_of(open_location, address)
    assert (error.code, cloud.token_requests) == ("28000", []) and "--cloud-identity" in error.hint
    write(open_location(address, access=WITH_IDENTITY))
    assert cloud.token_requests[-1] == token_path and cloud.token in str(cloud.requests[-1][2])


@pytest.mark.parametrize("lifetime_s", [0, 3600], ids=["as announced", "early"])
def test_the_token_of_an_identity_is_renewed_when_it_expires(cloud, identity, lifetime_s):
    cloud.token_lifetime_s = lifetime_s
    location = open_location(identity[0], access=WITH_IDENTITY)
    write(location)
    cloud.expired.add(cloud.token)
    cloud.token = "sesame-2"
    write(location)
    assert len(cloud.requests) == (3 if lifetime_s else 2)


@pytest.mark.parametrize("status", [403, 404, 503])
def test_a_failing_token_service_is_not_mistaken_for_a_fault_of_one_file(cloud, identity, status):
    cloud.token_status = status
    location = open_location(identity[0], NodeLimits(s3_retry_us=1), WITH_IDENTITY)
    error = refusal_of(asyncio.run, location.read("a"))
    assert isinstance(error, CredentialsError) and f"could not obtain a token: {status}" in error.message


@pytest.mark.parametrize("scheme", STATIC)
def test_static_credentials_take_precedence_over_an_identity_even_when_refused(cloud, monkeypatch, scheme):
    set_variables(monkeypatch, STATIC[scheme] | {"AZURE_CREDENTIAL_TYPE": "managed_identity"})
    cloud.refusal = lambda *_: (401, "")
    for access in (CloudAccess(), WITH_IDENTITY):
        assert isinstance(
            refusal_of(write, open_location(f"{scheme}://bucket", access=access)), CredentialsError
        )
    assert cloud.token_requests == []


@pytest.mark.quick
@pytest.mark.parametrize(
    ("scheme", "variables"),
    [
        ("s3", {"AWS_ACCESS_KEY_ID": "id"}),
        ("s3", {"AWS_WEB_IDENTITY_TOKEN_FILE": "token"}),
        ("s3", {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "{url}/v1/credentials"}),
        ("gs", {"GOOGLE_SERVICE_ACCOUNT": '{{"private_key":\n"sesame"}}'}),
        ("gs", {"GOOGLE_SERVICE_ACCOUNT_KEY": '"open \\"sesame"'}),
        ("azure", {"AZURE_CLIENT_SECRET": "sesame"}),
        ("azure", {"AZURE_FEDERATED_TOKEN_FILE": "token"}),
        ("azure", {"AZURE_STORAGE_ACCOUNT_KEY": "sesame!"}),
    ],
)
def test_incomplete_credentials_do_not_fall_back_to_the_machines_identity(
    cloud, monkeypatch, scheme, variables
):
    set_variables(monkeypatch, {name: value.format(url=cloud.url) for name, value in variables.items()})
    for access in (CloudAccess(), WITH_IDENTITY):
        assert refusal_of(open_location, f"{scheme}://bucket", NodeLimits(), access).code in (
            "22023",
            "28000",
        )
    assert cloud.token_requests == []


def test_a_google_key_file_counts_as_an_identity_unless_it_is_named_for_txndb(cloud, monkeypatch, tmp_path):
    path = tmp_path / ".config/gcloud/application_default_credentials.json"
    path.parent.mkdir(parents=True)
    key = private_key_text(rsa.generate_private_key(65537, 2048))
    path.write_text(
        json.dumps(
            {"type": "service_account", "private_key": key, "private_key_id": "1", "client_email": "a"}
        )
    )
    assert refusal_of(open_location, "gs://bucket").code == "28000"
    write(open_location("gs://bucket", access=WITH_IDENTITY))
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(path))
    assert refusal_of(open_location, "gs://bucket").code == "28000"
    monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT", str(path))
    write(open_location("gs://bucket"))
    assert cloud.token_requests == []


def test_an_azure_application_logs_in_with_its_secret(cloud, monkeypatch):
    set_variables(monkeypatch, AZURE_APPLICATION | {"AZURE_CLIENT_SECRET": "secret"})
    write(open_location("azure://bucket"))
    assert cloud.token_requests == ["/tenant/oauth2/v2.0/token"]


@pytest.mark.parametrize("scheme", TOKENS)
def test_an_open_location_takes_a_new_token_from_the_credentials_file(cloud, tmp_path, scheme):
    path = tmp_path / "credentials"
    path.write_text(TOKENS[scheme].format("sesame-1"))
    location = open_location(f"{scheme}://bucket", access=CloudAccess(credentials_file=path))
    write(location)
    cloud.expired.add("sesame-1")
    for text in (path.read_text(), "AWS_SESSION_TOKEN sesame", "sesame=1"):
        path.write_text(text)
        error = refusal_of(asyncio.run, location.read("a"))
        assert isinstance(error, CredentialsError) and error.worked_before
    path.write_text(TOKENS[scheme].format("sesame-2"))
    assert (asyncio.run(location.read("a")), cloud.token_requests) == (b"data", [])


def test_keys_in_the_credentials_file_are_not_mixed_with_a_token_in_the_environment(
    cloud, monkeypatch, tmp_path
):
    set_variables(monkeypatch, STATIC["s3"] | {"AWS_SESSION_TOKEN": "sesame-1"})
    path = tmp_path / "credentials"
    path.write_text("AWS_ACCESS_KEY_ID=other\nAWS_SECRET_ACCESS_KEY=secret")
    write(open_location("s3://bucket", access=CloudAccess(credentials_file=path)))
    headers = str(cloud.requests[0][2])
    assert "Credential=other/" in headers and "sesame" not in headers


def test_the_checksum_header_can_be_turned_off(cloud, monkeypatch):
    set_variables(monkeypatch, STATIC["s3"])
    for setting, has_header in (("when_supported", True), ("WHEN_REQUIRED", False)):
        monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", setting)
        write(open_location("s3://bucket"))
        assert ("x-amz-checksum" in str(cloud.requests[-1][2])) == has_header
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "never")
    assert refusal_of(open_location, "s3://bucket").code == "22023"


@pytest.mark.quick
@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "SSL_CERT_FILE"])
def test_a_private_certificate_authority_is_trusted_only_once_it_is_named(
    cloud, monkeypatch, tmp_path, variable
):
    monkeypatch.setattr(buckets, "FIRST_CONTACT_S", 0)
    set_variables(monkeypatch, STATIC["s3"] | {"AWS_ENDPOINT_URL": f"{cloud.tls_url}/s3"})
    assert "certificate is not trusted" in refusal_of(write, open_location("s3://bucket")).message
    monkeypatch.setenv(variable, str(cloud.certificate_path))
    write(open_location("s3://bucket"))
    for path in (tmp_path / "missing", __file__):
        monkeypatch.setenv("AWS_CA_BUNDLE", str(path))
        assert "AWS_CA_BUNDLE" in refusal_of(open_location, "s3://bucket").message


@pytest.mark.parametrize(
    ("scheme", "refusal"),
    [("s3", (403, "InvalidObjectState")), ("gs", (403, "")), ("azure", (409, "BlobArchived"))],
)
def test_each_store_lists_reads_and_deletes_files_and_reports_a_refused_one(
    cloud, monkeypatch, scheme, refusal
):
    monkeypatch.setattr(buckets, "FIRST_PAUSE_S", 0.001)
    set_variables(monkeypatch, STATIC[scheme])
    location = open_location(f"{scheme}://bucket/prefix/")
    faults = [(503, "")] * 2

    async def run():
        for name in ("a", "b/c"):
            await location.write(name, b"data")
        assert (await location.names(), await location.names("b")) == (["a", "b"], ["c"])
        assert "a" in await location.names_after("0")
        cloud.refusal = lambda method, _: faults.pop() if method == "DELETE" and faults else None
        for _ in range(2):
            await location.delete("b/c")
        assert (await location.read("a"), list(cloud.objects), faults) == (b"data", ["prefix/a"], [])

    asyncio.run(run())
    assert refusal_of(asyncio.run, location.read("b/c")).code == "58P01"
    cloud.refusal = lambda *_: refusal
    assert isinstance(refusal_of(asyncio.run, location.read("a")), RefusedFileError)
    assert not isinstance(refusal_of(asyncio.run, location.names()), RefusedFileError)


@pytest.mark.parametrize("refuses_removal", [False, True])
def test_emptied_directories_are_no_backups_and_are_removed_by_retention(cloud, monkeypatch, refuses_removal):
    set_variables(monkeypatch, STATIC["s3"])
    archive = Archive(open_location("s3://bucket/prefix"), CopyProgress("verify"), Keyring())
    times = [make_timestamp(seconds * 10**6) for seconds in range(1, 7)]
    *emptied, expired, newest = (
        Manifest(
            cluster_version=22,
            cluster="c",
            name=f"{name_prefix(at)}-00000000",
            base="",
            target=BackupTarget(),
            since=at,
            at=at,
            schedule=1,
        )
        for at in times
    )
    cloud.objects |= {f"prefix/{backup.name}/": b"" for backup in (*emptied, expired)}
    removed = []

    def remove_directory(method, name):
        if method == "DELETE" and f"{name}/" in cloud.objects:
            removed.append(name.removeprefix("prefix/"))
            return (409, "DirectoryIsNotEmpty") if refuses_removal else None
        return None

    async def fence():
        return []

    async def run():
        for backup in (expired, newest):
            await BackupWriter(archive, backup, 1, bytes).write_manifest()
        cloud.requests.clear()
        assert await archive.names(finds_all_lost=False) == [expired.name, newest.name]
        assert len(cloud.requests) == 1
        cloud.refusal = remove_directory
        await delete_expired(archive, newest, times[-1], fence)
        assert await archive.names() == [newest.name] and not archive.unfinished

    asyncio.run(run())
    assert sorted(removed) == [backup.name for backup in (*emptied, expired)]


@pytest.mark.quick
def test_addresses_have_one_canonical_form_and_no_options(cloud, monkeypatch):
    set_variables(monkeypatch, STATIC["azure"] | STATIC["gs"])
    for scheme in ("azure", "az", "azure-blob", "azure-storage"):
        assert open_location(f"{scheme}://bucket/a/").address == "azure://bucket/a"
    for address in (
        "gs://bucket?CREDENTIALS=sesame",
        "azure://bucket/a?AZURE_ACCOUNT_KEY=sesame",
        "az://sesame@b",
    ):
        assert refusal_of(open_location, address).code == "22023"


@pytest.mark.process
def test_a_node_backs_up_with_its_identity_and_resumes_jobs_with_a_new_token(cloud, tmp_path):
    path = tmp_path / "credentials"
    path.write_text(TOKENS["s3"].format("sesame-static"))
    options = ["--cloud-identity", "--cloud-credentials-file", str(path)]

    def expire_during_backup(_method, name):
        if name.endswith(".data"):
            cloud.expired.add("sesame-static")

    def expire_until_the_node_waits(_method, name):
        has_waited = f"job {job_id + 1} waits" in cluster.nodes[0].log_path.read_text()
        return (400, "ExpiredToken") if "/000001" in name and not has_waited else None

    with (
        LocalCluster(tmp_path / "cluster", 1, options) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as conn,
    ):
        conn.execute("CREATE TABLE t AS SELECT 1 AS v")
        for address in ("gs://bucket/g", "azure://bucket/a"):
            conn.execute(f"BACKUP TABLE t INTO '{address}'")
            conn.execute("DROP TABLE t")
            conn.execute(f"RESTORE TABLE t FROM LATEST IN '{address}'")
        cloud.refusal = expire_during_backup
        ((job_id,),) = rows(conn, "BACKUP TABLE t INTO 's3://bucket/s' WITH detached")
        while "ExpiredToken" not in str(job := rows(conn, f"SHOW JOB {job_id}")[0]):
            assert job[4] == "running"
        path.write_text(TOKENS["s3"].format("sesame-new"))
        assert rows(conn, f"SHOW JOB WHEN COMPLETE {job_id}")[0][4] == "succeeded"
        conn.execute("DROP TABLE t")
        cloud.refusal = expire_until_the_node_waits
        conn.execute("RESTORE TABLE t FROM LATEST IN 's3://bucket/s'")
        assert cluster.nodes[0].log_path.read_text().count(f"job {job_id + 1} waits") == 1
        assert rows(conn, "TABLE t") == [(1,)]
    logs = cluster.nodes[0].log_path.read_text()
    assert "waits for valid credentials" in logs and "sesame" not in f"{logs} {job}"
