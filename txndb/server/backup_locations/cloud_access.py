"""Which credentials a node may use for object stores (`txndb start --cloud-identity --cloud-credentials-file`)."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.archive import CredentialsError
from txndb.text.files import decode

S3_SECRETS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
GCS_SECRETS: Final = ("GOOGLE_BEARER_TOKEN",)
AZURE_SECRETS: Final = (
    "AZURE_STORAGE_TOKEN",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_CLIENT_SECRET",
    "AZURE_STORAGE_SAS_TOKEN",
)
_ASSIGNMENT: Final = re.compile(r"""(?:export\s+)?(\w+)=(["']?)([!#-&(-~]+)\2""")


@dataclass(frozen=True)
class CloudAccess:
    """The sources of credentials that a node's operator has allowed, besides the node's environment."""

    uses_identity: bool = False
    """Whether the node may use the identity of its machine or pod for a store that has no static credentials."""
    credentials_file: Path | None = None

    def read_file(self) -> dict[str, str]:
        """Return the variables in the credentials file. An error never quotes the file, which holds secrets."""
        if self.credentials_file is None:
            return {}
        try:
            text = decode(self.credentials_file.read_bytes(), "replace")
        except OSError as error:
            message = f"could not read the credentials file {self.credentials_file}: {error.strerror}"
            raise CredentialsError(SqlState.INVALID_AUTHORIZATION_SPECIFICATION, message) from None
        names = (*S3_SECRETS, *GCS_SECRETS, *AZURE_SECRETS)
        variables = {}
        for number, line in enumerate(map(str.strip, text.splitlines()), 1):
            if not line or line.startswith("#"):
                continue
            assignment = _ASSIGNMENT.fullmatch(line)
            if assignment is None or assignment[1] not in names:
                raise CredentialsError(
                    SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
                    f"line {number} of the credentials file {self.credentials_file} is not of the form NAME=value",
                    hint=f"The names are {', '.join(names)}.",
                )
            variables[assignment[1]] = assignment[3]
        return variables

    def read_secrets(self, names: Sequence[str]) -> dict[str, str]:
        """Return those of one store's variables that are set: from the file if it has any, or else from the
        environment. The two are never mixed, because a session token belongs to one key.
        """
        in_file = self.read_file()
        source = in_file if any(name in in_file for name in names) else os.environ
        return {name: source[name] for name in names if source.get(name)}
