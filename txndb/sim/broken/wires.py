"""Network checksums: deliberately broken variants, which accept corrupted data and which tests must detect."""

from __future__ import annotations

import zlib
from typing import Final

from txndb.cluster.replicas import snapshots
from txndb.cluster.wire.envelopes import Chain
from txndb.cluster.wire.packets import PacketReader
from txndb.sim.broken.variants import Variant

_HEADER_BYTES: Final = len(Chain().seal(b""))
_split = PacketReader._split


def _split_anything(
    self: PacketReader, data: bytes, start: int, end: int, checksum: int, frames: list[bytes]
) -> None:
    _split(self, data, start, end, zlib.crc32(memoryview(data)[start:end]), frames)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "frames-unchecked": [
        Variant(PacketReader, "_split", _split_anything),
        Variant(Chain, "open", lambda self, envelope: envelope[_HEADER_BYTES:]),
        Variant(snapshots.IncomingSnapshot, "must_be_whole", lambda self: None),
    ]
}
