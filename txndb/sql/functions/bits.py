"""The operators, functions and aggregates of bit strings."""

from __future__ import annotations

from typing import Final

from txndb.sql.functions.definition import Builtin, Function, Operator, reduction
from txndb.sql.types import bits
from txndb.sql.types.core import BIT, INT4, INT8, VARBIT

BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("&", (BIT, BIT), BIT, bits.both),
    Operator("|", (BIT, BIT), BIT, bits.either),
    Operator("#", (BIT, BIT), BIT, bits.unlike),
    Operator("~", (BIT,), BIT, bits.inverted),
    Operator("<<", (BIT, INT4), BIT, bits.shifted_left),
    Operator(">>", (BIT, INT4), BIT, bits.shifted_right),
    Operator("||", (VARBIT, VARBIT), VARBIT, str.__add__),
    Function("length", (BIT,), INT4, len, aliases=("bit_length",)),
    Function("octet_length", (BIT,), INT4, lambda value: (len(value) + 7) // 8),
    Function("get_bit", (BIT, INT4), INT4, bits.get_bit),
    Function("set_bit", (BIT, INT4, INT4), BIT, bits.set_bit),
    Function("bit_count", (BIT,), INT8, lambda value: value.count("1")),
    Function("substring", (BIT, INT4, INT4), BIT, bits.substring, optional=1),
    Function("overlay", (BIT, BIT, INT4, INT4), BIT, bits.overlay, optional=1),
    Function("position", (BIT, BIT), INT4, lambda whole, part: whole.find(part) + 1 if whole else 0),
    reduction("bit_and", BIT, bits.both),
    reduction("bit_or", BIT, bits.either),
    reduction("bit_xor", BIT, bits.unlike),
)
