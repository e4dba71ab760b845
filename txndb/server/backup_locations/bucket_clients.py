"""Configures obstore's client for each kind of object store: S3, Google Cloud Storage and Azure Blob Storage.

When obstore is given no credentials, it looks for the machine's identity. So each function here either passes static
credentials that take precedence over that search, or calls `_require_identity` before it creates a client (rule J16).
obstore reads its other settings from the environment itself.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.server.backup_locations.cloud_access import AZURE_SECRETS, GCS_SECRETS, S3_SECRETS, CloudAccess
from txndb.sql.backup.archive import CredentialsError

if TYPE_CHECKING:
    from obstore.store import (
        AzureConfig,
        AzureStore,
        ClientConfig,
        GCSConfig,
        GCSStore,
        RetryConfig,
        S3Config,
        S3Credential,
        S3Store,
    )

_NO_RETRIES: Final[RetryConfig] = {"max_retries": 0}
_PATTERNS: Final = {
    "AWS_ACCESS_KEY_ID": r"[!-~]+",
    "AWS_SESSION_TOKEN": r"[!-~]*",
    "AWS_REGION": r"[\w-]+",
    "AWS_DEFAULT_REGION": r"[\w-]+",
    "AWS_REQUEST_CHECKSUM_CALCULATION": r"(?i)when_required|when_supported",
    "GOOGLE_BEARER_TOKEN": r"[!-~]+",
    "AZURE_STORAGE_ACCOUNT_NAME": r"[A-Za-z0-9]+",
    "AZURE_STORAGE_TOKEN": r"[!-~]*",
}
_AWS_IDENTITY_PAIRS: Final = (
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
)
"""With the first variable but not the second, obstore would use the machine's role in place of the pod's."""
SERVICE_ACCOUNTS: Final = (
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
)


class ClientRequest(NamedTuple):
    """What a client is created for."""

    bucket: str
    prefix: str | None
    timeout: timedelta
    secrets: dict[str, str]
    """The store's static credentials, by the names of their variables."""
    access: CloudAccess


class StoreKind(NamedTuple):
    """What differs between the kinds of object stores."""

    name: str
    schemes: tuple[str, ...]
    """The first is the canonical one."""
    extra: str
    variable_prefix: str
    address_variables: str
    """The variables to check if the store cannot be reached."""
    secret_names: tuple[str, ...]
    token_request: re.Pattern[str]
    """Matches obstore's error if it failed to obtain credentials, and so never sent the request to the store."""
    create_client: Callable[[ClientRequest], S3Store | GCSStore | AzureStore]
    lists_from_offset: bool = True
    """Whether a listing can begin at a name. Otherwise the library would list all objects in all directories."""


def _invalid(name: str, problem: str, hint: str = "") -> SqlError:
    return sql_error(
        SqlState.INVALID_PARAMETER_VALUE, f"{name} in the node's environment {problem}", hint=hint
    )


def _check_variables(prefix: str) -> None:
    for name, pattern in _PATTERNS.items():
        if (
            name.startswith(prefix)
            and name in os.environ
            and not re.fullmatch(pattern, os.environ[name], re.ASCII)
        ):
            raise _invalid(name, "is empty or has an invalid character")


def _endpoint(*names: str) -> str:
    """Return the URL in the first of these variables that is set, or "" to use the provider's own.

    An invalid URL raises 22023. The message leaves the URL out, because it may contain a password.
    """
    for name in names:
        if (value := os.environ.get(name)) is None:
            continue
        try:
            url = urlsplit(value)
            is_valid = url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
        except ValueError:
            is_valid = False
        if not is_valid or not re.fullmatch(r"[\w.:/\[\]~%-]+", value, re.ASCII):
            hint = "Give it the form https://host[:port] or http://host[:port], and restart the node."
            raise _invalid(name, "is not a valid URL", hint)
        return value
    return ""


def _client_options(request: ClientRequest, endpoint: str) -> ClientConfig:
    return {"allow_http": endpoint.lower().startswith("http:"), "timeout": request.timeout}


def _require_identity(request: ClientRequest, store: str, variables: str) -> None:
    if not request.access.uses_identity:
        raise CredentialsError(
            SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
            f"this node has no credentials for {store}",
            hint=f"Start it with {variables} in its environment, or with --cloud-identity.",
        )


def _require_variables(names: Sequence[str], needed_by: str) -> None:
    for name in names:
        if not os.environ.get(name):
            raise _invalid(name, f"is not set, but {needed_by} needs it")


def _read_ca_bundle(path: str) -> bytes:
    try:
        bundle = Path(path).read_bytes()
    except OSError as error:
        raise _invalid("AWS_CA_BUNDLE", f"names a file that cannot be read: {error.strerror}") from None
    if b"-----BEGIN CERTIFICATE-----" not in bundle:
        raise _invalid("AWS_CA_BUNDLE", "names a file without a certificate in PEM format")
    return bundle


def _create_s3_client(request: ClientRequest) -> S3Store:
    from obstore.store import S3Store

    key_id, secret_key, token = map(request.secrets.get, S3_SECRETS)
    credential: S3Credential | None = None
    if key_id and secret_key:
        credential = {
            "access_key_id": key_id,
            "secret_access_key": secret_key,
            "token": token,
            "expires_at": None,
        }
    else:
        _require_identity(request, "S3", "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        if request.secrets:
            raise CredentialsError(
                SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
                "this node's credentials for S3 lack AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY",
            )
        for name, companion in _AWS_IDENTITY_PAIRS:
            if name in os.environ:
                _require_variables([companion], name)
    _check_variables("AWS_")
    # A bucket with Object Lock refuses uploads without a checksum, and some stores lack the bulk deletion request.
    config: S3Config = {"disable_bulk_delete": True}
    if os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() != "when_required":
        config["checksum_algorithm"] = os.environ.get("AWS_CHECKSUM_ALGORITHM", "SHA256")
    if endpoint := _endpoint("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"):
        config["endpoint"] = endpoint
    options = _client_options(request, endpoint)
    if bundle_path := os.environ.get("AWS_CA_BUNDLE"):
        options["root_certificate"] = _read_ca_bundle(bundle_path)
    # obstore reads the environment itself. Only a provider keeps it from adding that token to the file's keys.
    is_from_environment = all(
        request.secrets.get(name, "") == os.environ.get(name, "") for name in S3_SECRETS
    )
    return S3Store(
        request.bucket,
        prefix=request.prefix,
        config=config,
        client_options=options,
        retry_config=_NO_RETRIES,
        credential_provider=None if credential is None or is_from_environment else credential.copy,
    )


def _create_gcs_client(request: ClientRequest) -> GCSStore:
    from obstore.store import GCSStore

    config: GCSConfig = {}
    if token := request.secrets.get("GOOGLE_BEARER_TOKEN"):
        config["bearer_token"] = token
    elif not any(map(os.environ.get, SERVICE_ACCOUNTS)):
        _require_identity(request, "Google Cloud Storage", "GOOGLE_SERVICE_ACCOUNT")
    _check_variables("GOOGLE_")
    if endpoint := _endpoint("GOOGLE_BASE_URL"):
        config["base_url"] = endpoint.rstrip("/")
    return GCSStore(
        request.bucket,
        prefix=request.prefix,
        config=config,
        client_options=_client_options(request, endpoint),
        retry_config=_NO_RETRIES,
    )


def _azure_credential(request: ClientRequest) -> AzureConfig:
    """Choose one credential and name its type, so that obstore cannot fall back to another."""
    token, account_key, client_secret, signature = map(request.secrets.get, AZURE_SECRETS)
    if token:
        return {"credential_type": "bearer_token", "token": token}
    if account_key:
        return {"credential_type": "access_key", "account_key": account_key}
    if client_secret:
        _require_variables(["AZURE_CLIENT_ID", "AZURE_TENANT_ID"], "AZURE_CLIENT_SECRET")
        return {"credential_type": "client_secret", "client_secret": client_secret}
    if signature:
        return {"credential_type": "sas_token", "sas_key": signature}
    _require_identity(request, "Azure Blob Storage", "AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN")
    if "AZURE_FEDERATED_TOKEN_FILE" in os.environ:
        _require_variables(["AZURE_CLIENT_ID", "AZURE_TENANT_ID"], "AZURE_FEDERATED_TOKEN_FILE")
        return {"credential_type": "workload_identity"}
    return {"credential_type": "managed_identity"}


def _create_azure_client(request: ClientRequest) -> AzureStore:
    from obstore.store import AzureStore

    config = _azure_credential(request)
    _require_variables(["AZURE_STORAGE_ACCOUNT_NAME"], "a location in Azure")
    _check_variables("AZURE_")
    if endpoint := _endpoint("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"):
        config["endpoint"] = endpoint
    return AzureStore(
        request.bucket,
        prefix=request.prefix,
        config=config,
        client_options=_client_options(request, endpoint),
        retry_config=_NO_RETRIES,
    )


STORE_KINDS: Final = (
    StoreKind(
        name="S3",
        schemes=("s3",),
        extra="s3",
        variable_prefix="AWS_",
        address_variables="AWS_ENDPOINT_URL and AWS_REGION",
        secret_names=S3_SECRETS,
        # obstore hides the URL of a request to STS. The others are those of EC2's, ECS's and EKS's services.
        token_request=re.compile(
            r"Generic S3 error: (Error performing \w+ (REDACTED |https?://[^/ ]+/"
            r"(latest/(api/token|meta-data/)|v[12]/credentials))|Failed to read (EKS )?token file)"
        ),
        create_client=_create_s3_client,
    ),
    StoreKind(
        name="Google Cloud Storage",
        schemes=("gs",),
        extra="gcs",
        variable_prefix="GOOGLE_",
        address_variables="GOOGLE_BASE_URL",
        secret_names=GCS_SECRETS,
        token_request=re.compile(r"Generic GCS error: Error (performing|getting) token"),
        create_client=_create_gcs_client,
    ),
    StoreKind(
        name="Azure Blob Storage",
        schemes=("azure", "az", "azure-blob", "azure-storage"),
        extra="azure",
        variable_prefix="AZURE_",
        address_variables="AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ENDPOINT",
        secret_names=AZURE_SECRETS,
        token_request=re.compile(
            r"Generic MicrosoftAzure error: Error (performing|getting|reading federated) token"
        ),
        create_client=_create_azure_client,
        lists_from_offset=False,
    ),
)
