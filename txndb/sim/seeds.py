"""Randomness for a simulation: every generator is derived by name from the one seed.

A stream per purpose ("network", "clock/2", …) keeps runs stable: drawing one more number in one place does not shift
every other place. The derivation goes through BLAKE2b, never through `hash()`, which differs between processes.
"""

from __future__ import annotations

import hashlib
from random import Random


def derive(seed: int, *names: str | int) -> Random:
    """Return a random generator determined by the seed and a name, as in `derive(seed, "clock", 2)`.

    The same arguments give the same numbers in every process.
    """
    text = "/".join(str(part) for part in (seed, *names))
    return Random(int.from_bytes(hashlib.blake2b(text.encode(), digest_size=16).digest(), "big"))
