"""Randomly corrupts the bytes of encoded messages."""

from __future__ import annotations

from random import Random

DAMAGE = (0x00, 0xC0, 0xFF, 0xCF, 0xD3, 0x7F, 0x80)
"""Bytes with a special meaning in msgpack: nil, wide integers, and the limits of small integers."""


def damaged(rng: Random, payload: bytes) -> bytes:
    changed = bytearray(payload)
    for _ in range(rng.randrange(1, 4)):
        changed[rng.randrange(len(changed))] = rng.choice((*DAMAGE, rng.randrange(256)))
    return bytes(changed)
