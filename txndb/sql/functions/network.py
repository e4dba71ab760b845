"""The operators and functions of inet, cidr, macaddr and macaddr8."""

from __future__ import annotations

import operator as op
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from txndb.sql.functions.definition import Builtin, Function, Operator, swapped
from txndb.sql.types import network
from txndb.sql.types.core import BOOL, CIDR, INET, INT4, INT8, MACADDR, MACADDR8, TEXT


def _bytewise(combine: Callable[..., int], *values: bytes) -> bytes:
    return bytes(byte & 255 for byte in map(combine, *values))


def _mac_addresses() -> Iterator[Builtin]:
    for t in (MACADDR, MACADDR8):
        yield Operator("~", (t,), t, partial(_bytewise, op.invert))
        yield Operator("&", (t, t), t, partial(_bytewise, op.and_))
        yield Operator("|", (t, t), t, partial(_bytewise, op.or_))
        yield Function("trunc", (t,), t, lambda value: value[:3].ljust(len(value), b"\0"))
    yield Function("macaddr8_set7bit", (MACADDR8,), MACADDR8, lambda v: bytes((v[0] | 2,)) + v[1:])


BUILTINS: Final[tuple[Builtin, ...]] = (
    *_mac_addresses(),
    Operator("<<", (INET, INET), BOOL, network.within),
    Operator("<<=", (INET, INET), BOOL, network.within_or_equal),
    Operator(">>", (INET, INET), BOOL, swapped(network.within)),
    Operator(">>=", (INET, INET), BOOL, swapped(network.within_or_equal)),
    Operator("&&", (INET, INET), BOOL, network.overlaps),
    Operator("~", (INET,), INET, network.inverted),
    Operator("&", (INET, INET), INET, network.both),
    Operator("|", (INET, INET), INET, network.either),
    Operator("+", (INET, INT8), INET, network.plus),
    Operator("+", (INT8, INET), INET, swapped(network.plus)),
    Operator("-", (INET, INT8), INET, network.minus),
    Operator("-", (INET, INET), INT8, network.difference),
    Function("host", (INET,), TEXT, network.host),
    Function("masklen", (INET,), INT4, network.mask_length),
    Function("family", (INET,), INT4, network.family),
    Function("network", (INET,), CIDR, network.network),
    Function("broadcast", (INET,), INET, network.broadcast),
    Function("netmask", (INET,), INET, network.netmask),
    Function("hostmask", (INET,), INET, network.hostmask),
    Function("abbrev", (INET,), TEXT, network.abbreviate),
    Function("abbrev", (CIDR,), TEXT, network.abbreviate_cidr),
    Function("set_masklen", (INET, INT4), INET, network.set_mask_length),
    Function("set_masklen", (CIDR, INT4), CIDR, lambda v, n: network.network(network.set_mask_length(v, n))),
    Function("inet_merge", (INET, INET), CIDR, network.merge),
    Function("inet_same_family", (INET, INET), BOOL, network.same_family),
)
