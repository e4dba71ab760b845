"""How a new connection names the node that should serve it (rule N7).

The setting `txndb.node` names it in the startup message. TLS hides that message from the supervisor of `--processes`,
so a client may also name the node in its ClientHello: as an ALPN protocol `txndb-node-3`, or as a server name that
begins with this label. Node 0 stands for any node, and is the result for all malformed input.

Reference: RFC 8446 §4.1.2 (ClientHello), RFC 6066 §3 (server name), RFC 7301 §3.1 (ALPN).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from txndb.pgwire.options import startup_settings

NODE_SETTING: Final = "txndb.node"
CLUSTER_ID_PARAMETER: Final = "txndb.cluster_id"
"""A node reports this parameter to a client that has sent `NODE_SETTING`, which can so detect a foreign cluster."""
RECORD_HEADER_BYTES: Final = 5

_NUMBER: Final = re.compile(r"\s*\+?([1-9][0-9]{0,9})\s*")
_LABEL: Final = re.compile(rb"txndb-node-([0-9]{1,10})(?:\.|\Z)", re.IGNORECASE)
_SESSION_ID_AT: Final = RECORD_HEADER_BYTES + 4 + 2 + 32
"""The session id follows the headers of the record and the message, the version and the random bytes."""
_SERVER_NAME: Final = b"\x00\x00"
_ALPN: Final = b"\x00\x10"


def node_label(node: int) -> str:
    """Return the name of a node in a ClientHello."""
    return f"txndb-node-{node}"


def node_in_startup(parameters: Mapping[str, str]) -> int:
    """Return the node that the parameters of a startup message name."""
    settings = {name.lower(): value for name, value in startup_settings(parameters).items()}
    number = _NUMBER.fullmatch(settings.get(NODE_SETTING, ""))
    return int(number[1]) if number else 0


def node_in_client_hello(record: bytes) -> int:
    """Return the node that the first TLS record of a connection names. An ALPN protocol overrides the server name."""
    extensions = dict(_extensions(record))
    protocols, _ = _split_vector(extensions.get(_ALPN, b""), 2)
    while protocols:
        protocol, protocols = _split_vector(protocols, 1)
        if label := _LABEL.fullmatch(protocol):
            return int(label[1])
    names, _ = _split_vector(extensions.get(_SERVER_NAME, b""), 2)
    label = _LABEL.match(_split_vector(names[1:], 2)[0])
    return int(label[1]) if label else 0


def _extensions(record: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the type and the data of each extension of a ClientHello."""
    rest = record[_SESSION_ID_AT:]
    # The session id, the cipher suites and the compression methods are skipped.
    for length_bytes in (1, 2, 1):
        _, rest = _split_vector(rest, length_bytes)
    rest, _ = _split_vector(rest, 2)
    while rest:
        kind = rest[:2]
        data, rest = _split_vector(rest[2:], 2)
        yield kind, data


def _split_vector(data: bytes, length_bytes: int) -> tuple[bytes, bytes]:
    """Return the contents of the length-prefixed vector with which `data` begins, and the bytes after it."""
    end = length_bytes + int.from_bytes(data[:length_bytes], "big")
    return data[length_bytes:end], data[end:]
