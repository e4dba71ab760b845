"""Type modifiers, as in VARCHAR(n), NUMERIC(p,s) and TIMESTAMP(p): their encoding, spelling and effect on values.

Assigning a string that is too long raises 22001, unless the excess is only blanks. An explicit cast truncates the
string instead. In both contexts, a NUMERIC is rounded to its scale, and raises 22003 if it is too large.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.types import bits
from txndb.sql.types.datetime import calendar, clock, interval
from txndb.sql.types.numeric.decimals import (
    VARLENA_HEADER_BYTES,
    apply_numeric_typmod,
    numeric_precision_scale,
)

CHARACTERS_MAX: Final = 10_485_760
NUMERIC_PRECISION_MAX: Final = 1000
TEMPORAL_PRECISION_MAX: Final = 6
_INTERVAL_FULL_RANGE: Final = 0x7FFF

Fit = Callable[[int, bool], Callable[[Datum], Datum] | None]


class Modifier(NamedTuple):
    """The functions that encode, display and enforce one type's modifier, such as the n of VARCHAR(n)."""

    encode: Callable[[Sequence[int]], int]
    """Converts the modifiers in parentheses to a typmod."""
    spell: Callable[[str, int], str]
    """Returns the type's name with a typmod."""
    fit: Fit
    """Returns the function that coerces a value to a typmod, given the typmod and whether the cast is explicit."""


def _length_typmod(name: str, longest: int, header: int, modifiers: Sequence[int]) -> int:
    if len(modifiers) != 1:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid type modifier")
    if modifiers[0] < 1:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"length for type {name} must be at least 1")
    if modifiers[0] > longest:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"length for type {name} cannot exceed {longest}")
    return modifiers[0] + header


def _numeric_typmod(modifiers: Sequence[int]) -> int:
    if len(modifiers) not in (1, 2):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid NUMERIC type modifier")
    precision = modifiers[0]
    scale = modifiers[1] if len(modifiers) == 2 else 0
    if not 1 <= precision <= NUMERIC_PRECISION_MAX:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f"NUMERIC precision {precision} must be between 1 and {NUMERIC_PRECISION_MAX}",
        )
    if not -NUMERIC_PRECISION_MAX <= scale <= NUMERIC_PRECISION_MAX:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"NUMERIC scale {scale} must be between -1000 and 1000"
        )
    return (precision << 16 | scale & 0x7FF) + VARLENA_HEADER_BYTES


def character_length(typmod: int) -> int:
    """The n of CHAR(n) or VARCHAR(n); -1 when the modifier is absent."""
    return typmod - VARLENA_HEADER_BYTES if typmod >= VARLENA_HEADER_BYTES else -1


def fit_varchar(value: str, length: int) -> str:
    """VARCHAR(n) on assignment: surplus blanks are cut, anything else is an error."""
    if len(value) <= length:
        return value
    if value[length:].strip(" "):
        raise sql_error(
            SqlState.STRING_DATA_RIGHT_TRUNCATION, f"value too long for type character varying({length})"
        )
    return value[:length]


def fit_char(value: str, length: int) -> str:
    """CHAR(n) on assignment: padded with blanks, surplus blanks cut."""
    if len(value) <= length:
        return value.ljust(length)
    if value[length:].strip(" "):
        raise sql_error(SqlState.STRING_DATA_RIGHT_TRUNCATION, f"value too long for type character({length})")
    return value[:length]


def cut_char(value: str, length: int) -> str:
    """Cast explicitly to CHAR(n), which truncates or pads the text."""
    return value[:length].ljust(length)


def _temporal_typmod(name: str, suffix: str, modifiers: Sequence[int]) -> int:
    if len(modifiers) != 1:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid type modifier")
    if modifiers[0] < 0:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"{name}({modifiers[0]}){suffix} precision must not be negative"
        )
    return min(modifiers[0], TEMPORAL_PRECISION_MAX)


def _spell_length(name: str, typmod: int) -> str:
    return f"{name}({length})" if (length := character_length(typmod)) > 0 else name


def _spell_numeric(name: str, typmod: int) -> str:
    return (
        name if typmod < VARLENA_HEADER_BYTES else "{}({},{})".format(name, *numeric_precision_scale(typmod))
    )


def _spell_interval(name: str, typmod: int) -> str:
    precision = typmod & 0xFFFF
    spelled = f"{name} {interval.fields_of(typmod)}".rstrip()
    return f"{spelled}({precision})" if precision <= TEMPORAL_PRECISION_MAX else spelled


def _rounding(round_: Callable[[Datum, int], Datum]) -> Fit:
    return lambda typmod, explicit: lambda value: round_(value, typmod)


def _characters(name: str, assign: Callable[[str, int], str], cut: Callable[[str, int], str]) -> Modifier:
    def fit(typmod: int, explicit: bool) -> Callable[[str], str]:
        convert = cut if explicit else assign
        length = character_length(typmod)
        return lambda value: convert(value, length)

    return Modifier(partial(_length_typmod, name, CHARACTERS_MAX, VARLENA_HEADER_BYTES), _spell_length, fit)


def _temporal(name: str, suffix: str, round_: Callable[[Datum, int], Datum]) -> Modifier:
    encode = partial(_temporal_typmod, name, suffix)
    return Modifier(encode, lambda title, typmod: title.replace(" ", f"({typmod}) ", 1), _rounding(round_))


BPCHAR: Final = _characters("char", fit_char, cut_char)
VARCHAR: Final = _characters("varchar", fit_varchar, lambda value, length: value[:length])
BIT: Final = Modifier(partial(_length_typmod, "bit", bits.BITS_MAX, 0), "{}({})".format, bits.fit_bit)
VARBIT: Final = Modifier(
    partial(_length_typmod, "varbit", bits.BITS_MAX, 0), "{}({})".format, bits.fit_varbit
)
NUMERIC: Final = Modifier(_numeric_typmod, _spell_numeric, _rounding(apply_numeric_typmod))
TIME: Final = _temporal("TIME", "", calendar.round_timestamp)
TIMETZ: Final = _temporal("TIME", " WITH TIME ZONE", clock.round_timetz)
TIMESTAMP: Final = _temporal("TIMESTAMP", "", calendar.round_timestamp)
TIMESTAMPTZ: Final = _temporal("TIMESTAMP", " WITH TIME ZONE", calendar.round_timestamp)
INTERVAL: Final = Modifier(
    lambda given: _INTERVAL_FULL_RANGE << 16 | _temporal_typmod("INTERVAL", "", given),
    _spell_interval,
    _rounding(interval.apply_interval_typmod),
)
