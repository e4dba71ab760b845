"""An approximate map of how a range's bytes are spread over its keys, for splitting it without a scan.

It serves ranges that are being bulk-loaded. It is in memory only, and no query result depends on it. A scan that
measures the range initializes it, each ingest and each resolved part of a large transaction adds to it, and a split
divides it. Other writes only make it less precise.
"""

from __future__ import annotations

from typing import Final

UNKNOWN: Final = 1 << 62
IMPRECISION: Final = 16
"""A sketch is trusted while at most 1/IMPRECISION of the maximum range size is not attributed to any key."""


class SizeSketch:
    """The approximate distribution of a range's data. Each of `pieces` is a key and the number of bytes near it."""

    __slots__ = ("pieces", "unplaced_bytes")

    def __init__(self, unplaced_bytes: int = UNKNOWN) -> None:
        self.pieces: list[tuple[bytes, int]] = []
        self.unplaced_bytes = unplaced_bytes
        """The number of written bytes that are not attributed to any key."""

    def place(self, key: bytes, size: int) -> None:
        """Record that `size` of the written bytes lie near `key`."""
        self.pieces.append((key, size))
        self.unplaced_bytes -= size

    def split(self, cut: bytes) -> SizeSketch:
        """Remove the part of the sketch at or above the split key `cut`, and return it for the new right range."""
        right = SizeSketch(self.unplaced_bytes)
        right.pieces = [piece for piece in self.pieces if piece[0] >= cut]
        self.pieces = [piece for piece in self.pieces if piece[0] < cut]
        return right

    def estimate(self, bytes_max: int, above: bytes) -> tuple[int, bytes] | None:
        """Return the range's estimated size and a split key near its middle that is greater than `above`. Return None
        if the range must be scanned instead, as for a small range, where a scan is cheap and the estimate is too
        coarse.
        """
        total = sum(size for _, size in self.pieces)
        if self.unplaced_bytes > bytes_max // IMPRECISION or total < bytes_max // 4:
            return None
        below = 0
        for key, size in sorted(self.pieces):
            if key > above and total // 3 <= below <= total * 2 // 3 and below + size > total // 2:
                return total, key
            below += size
        return None
