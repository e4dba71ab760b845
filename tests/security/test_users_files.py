"""Every kind of file that users write is read in each form in which editors and shells save text."""

import io

import pytest

from txndb.client import service_file, stored_passwords
from txndb.server.backup_locations.cloud_access import CloudAccess
from txndb.shell import backup


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_are_read_with_or_without_a_byte_order_mark(tmp_path, encoding):
    def saved(text):
        path = tmp_path / "file"
        path.write_text(text, encoding, newline="\r\n")
        path.chmod(0o600)
        return path

    credentials = saved("AWS_ACCESS_KEY_ID=example\n# clé\n")
    assert CloudAccess(credentials_file=credentials).read_file() == {"AWS_ACCESS_KEY_ID": "example"}
    assert service_file._read_group(str(saved("[shop]\nuser=zoë\n")), "shop") == [("user", "zoë")]
    assert stored_passwords._read_entries(str(saved("*:*:*:zoë:clé\n"))) == [("*", "*", "*", "zoë", "clé")]
    assert backup._read_secret(io.BytesIO(saved("clé\n").read_bytes())) == "'clé'"
