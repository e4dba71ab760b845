"""`setseed`, and the generator from which `random()` draws afterwards.

The generator is xoroshiro128**, seeded by splitmix64 (Blackman and Vigna, "Scrambled Linear Pseudorandom Number
Generators"). PostgreSQL 15 uses the same, so a seed gives the same numbers there. UUIDs, salts and `gen_random_bytes`
have another source, which a seed does not affect.
"""

from __future__ import annotations

from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.context import EvalContext

_MASK: Final = 2**64 - 1
_FRACTION_BITS: Final = 52
_SPLITMIX_STEP: Final = 0x9E3779B97F4A7C15


def _splitmix64(state: int) -> int:
    state &= _MASK
    state = (state ^ state >> 30) * 0xBF58476D1CE4E5B9 & _MASK
    state = (state ^ state >> 27) * 0x94D049BB133111EB & _MASK
    return state ^ state >> 31


def _rotate_left(value: int, bits: int) -> int:
    return (value << bits | value >> 64 - bits) & _MASK


class _Generator:
    def __init__(self, seed: int) -> None:
        self._first = _splitmix64(seed + _SPLITMIX_STEP)
        self._second = _splitmix64(seed + 2 * _SPLITMIX_STEP)

    def draw(self) -> float:
        """Return the next number, which is at least 0 and below 1."""
        bits = _rotate_left(self._first * 5 & _MASK, 7) * 9 & _MASK
        mixed = self._first ^ self._second
        self._first = _rotate_left(self._first, 24) ^ mixed ^ mixed << 16 & _MASK
        self._second = _rotate_left(mixed, 37)
        return (bits >> 64 - _FRACTION_BITS) / (1 << _FRACTION_BITS)


def set_seed(ctx: EvalContext, seed: float) -> str:
    """Make the session's later calls of `random()` depend only on `seed`. A rollback does not undo this."""
    if not -1 <= seed <= 1:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"setseed parameter {seed:g} is out of allowed range [-1,1]"
        )
    ctx.random.seed(_Generator(int(seed * ((1 << _FRACTION_BITS) - 1))).draw)
    return ""
