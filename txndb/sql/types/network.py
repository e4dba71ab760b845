"""INET and CIDR: addresses of hosts and networks.

A value is held as its text. An INET omits the mask if it covers the whole address, and a CIDR always has one. Values
are ordered by their network bits, then with shorter masks first, then by address (`order_key`).
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState

_HEADER: Final = struct.Struct("!4B")
_FAMILIES: Final = {4: 2, 6: 3}
_BITS: Final = {4: 32, 6: 128}
_DOTTED: Final = re.compile(r"[0-9]+(?:\.[0-9]+){0,3}")
_HEXADECIMAL: Final = re.compile(r"0[xX]([0-9a-fA-F]{1,8})")

IpAddress = IPv4Address | IPv6Address


def _bad(text: str, type_name: str) -> NoReturn:
    raise sql_error(
        SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type {type_name}: "{text}"'
    )


@lru_cache(maxsize=4096)
def parts(value: str) -> tuple[IpAddress, int]:
    """The address and the length of the mask of a value."""
    host, _, mask = value.partition("/")
    found = ip_address(host)
    return found, int(mask) if mask else found.max_prefixlen


def _spelled(host: IpAddress) -> str:
    """Format an address. An IPv4 address embedded in an IPv6 one is written with dots on every Python version."""
    high, low = divmod(int(host), 1 << 32)
    if host.version == 6 and (high == 0xFFFF or (high == 0 and low > 0xFFFF)):
        return f"::{'ffff:' if high else ''}{IPv4Address(low)}"
    return str(host)


def _text(host: IpAddress, mask: int, *, cidr: bool = False) -> str:
    return f"{_spelled(host)}/{mask}" if cidr or mask != host.max_prefixlen else _spelled(host)


def parse_inet(text: str) -> str:
    """Parse an INET literal.

    An IPv4 address may omit trailing bytes that the mask does not fully cover: '10.1/16' is valid, but '10.1/24' is
    not.
    """
    host, slash, mask = text.strip(" ").partition("/")
    found, written = _host(host if ":" in host else host.removesuffix("."), text, "inet")
    length = _mask(mask, found, text, "inet") if slash else found.max_prefixlen
    if length // 8 > written:
        _bad(text, "inet")
    return _text(found, length)


def _host(text: str, whole: str, type_name: str) -> tuple[IpAddress, int]:
    """Parse an address, and return it with the number of bytes that the text spells out. '10.1' gives 10.1.0.0 and 2.

    `whole` is the complete literal, for error messages.
    """
    try:
        if _DOTTED.fullmatch(text):
            written = bytes(map(int, text.split(".")))
            return IPv4Address(written.ljust(4, b"\0")), len(written)
        if "%" in text:
            _bad(whole, type_name)
        return IPv6Address(text), 16
    except ValueError:
        _bad(whole, type_name)


def _mask(text: str, host: IpAddress, whole: str, type_name: str) -> int:
    digits_max = 9 if host.version == 4 else 3
    if not (text.isascii() and text.isdigit()) or len(text) > digits_max or int(text) > host.max_prefixlen:
        _bad(whole, type_name)
    return int(text)


def parse_cidr(text: str) -> str:
    """Parse a CIDR literal. Omitted bytes are zero, and the default mask covers at least the bytes that are written."""
    host, slash, mask = text.strip(" ").partition("/")
    if digits := _HEXADECIMAL.fullmatch(host):
        host = ".".join(map(str, bytes.fromhex(digits[1] + "0" * (len(digits[1]) % 2))))
    found, written = _host(host, text, "cidr")
    if slash:
        length = _mask(mask, found, text, "cidr")
    elif found.version == 6:
        length = 128
    else:
        length = _classful(found.packed[0], written)
    if int(found) & ((1 << (found.max_prefixlen - length)) - 1):
        detail = "Value has bits set to right of mask."
        raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, f'invalid cidr value: "{text}"', detail=detail)
    return _text(found, length, cidr=True)


def _classful(first: int, written: int) -> int:
    """Return the default mask length for an IPv4 CIDR literal that has no mask.

    It is the length for the address class (A, B, C...) that the `first` byte indicates, extended if necessary to cover
    the `written` bytes of the literal. So '10' gets /8 and '10.1' gets /16.
    """
    if first == 224 and written == 1:
        return 4  # This is the whole multicast class.
    return max(
        8 * written, 32 if first >= 240 else 24 if 192 <= first < 224 else 16 if 128 <= first < 192 else 8
    )


def order_key(value: str) -> str:
    """Return the sort key of a value, which is also its key encoding."""
    host, mask = parts(value)
    bits = f"{int(host):0{host.max_prefixlen}b}"
    return f"{host.version}{bits[:mask]}!{bits}"


def encoder(*, cidr: bool) -> Callable[[str], bytes]:
    """Return the binary wire encoder for INET or CIDR. It writes the family, mask length, CIDR flag, address size and
    address.
    """

    def encode(value: str) -> bytes:
        host, mask = parts(value)
        return _HEADER.pack(_FAMILIES[host.version], mask, cidr, len(host.packed)) + host.packed

    return encode


def decoder(*, cidr: bool) -> Callable[[bytes], str]:
    """The inverse of `encoder`."""
    name = "cidr" if cidr else "inet"

    def decode(data: bytes) -> str:
        address = data[4:]
        family = {4: 2, 16: 3}.get(len(address))
        if family is None or data[0] != family or data[3] != len(address) or data[1] > 8 * len(address):
            raise sql_error(
                SqlState.INVALID_BINARY_REPRESENTATION, f'invalid address in external "{name}" value'
            )
        return _text(ip_address(address), data[1], cidr=cidr)

    return decode


# --- functions


def show(value: str) -> str:
    """Return the text form that always includes the mask."""
    return _text(*parts(value), cidr=True)


def host(value: str) -> str:
    """The address without its mask."""
    return _spelled(parts(value)[0])


def mask_length(value: str) -> int:
    return parts(value)[1]


def family(value: str) -> int:
    return parts(value)[0].version


def _masked(address: IpAddress, mask: int, fill: int = 0) -> IpAddress:
    rest = (1 << (address.max_prefixlen - mask)) - 1
    return type(address)(int(address) | rest if fill else int(address) & ~rest)


def network(value: str) -> str:
    """Implement `network(inet)`: zero the bits beyond the mask, and return the result as a CIDR."""
    address, mask = parts(value)
    return _text(_masked(address, mask), mask, cidr=True)


def broadcast(value: str) -> str:
    address, mask = parts(value)
    return _text(_masked(address, mask, 1), mask)


def netmask(value: str) -> str:
    address, mask = parts(value)
    return str(_masked(type(address)((1 << address.max_prefixlen) - 1), mask))


def hostmask(value: str) -> str:
    address, mask = parts(value)
    return str(type(address)((1 << (address.max_prefixlen - mask)) - 1))


def abbreviate(value: str) -> str:
    """Implement `abbrev(inet)`."""
    address, mask = parts(value)
    return _text(address, mask)


def abbreviate_cidr(value: str) -> str:
    """abbrev(cidr): bytes beyond the mask are left out."""
    address, mask = parts(value)
    if address.version == 6:
        if mask in (0, 128) or ((int(address) >> 32) in (0, 0xFFFF) and mask > 96):
            return show(value)
        groups = [f"{int(one, 16):x}" for one in address.exploded.split(":")[: max((mask + 15) // 16, 2)]]
        text = f":{':'.join(groups)}:"
        if zeros := max(re.findall(r":(?:0:)+", text), key=len, default=""):
            text = text.replace(zeros, "*", 1)
        return f"{text.strip(':').replace('*', '::')}/{mask}"
    return ".".join(str(address).split(".")[: max((mask + 7) // 8, 1)]) + f"/{mask}"


def set_mask_length(value: str, mask: int) -> str:
    """Implement set_masklen(inet, int). The length -1 makes the mask cover the whole address."""
    address, _ = parts(value)
    mask = address.max_prefixlen if mask == -1 else mask
    if not 0 <= mask <= address.max_prefixlen:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid mask length: {mask}")
    return _text(address, mask)


def same_family(a: str, b: str) -> bool:
    return family(a) == family(b)


def merge(a: str, b: str) -> str:
    """Implement inet_merge: return the smallest network that contains both."""
    if not same_family(a, b):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot merge addresses from different families")
    (one, one_mask) = parts(a)
    (other, other_mask) = parts(b)
    mask = min(one_mask, other_mask, one.max_prefixlen - (int(one) ^ int(other)).bit_length())
    return _text(_masked(one, mask), mask, cidr=True)


def within_or_equal(a: str, b: str) -> bool:
    """a <<= b: whether a lies in the network of b."""
    (inner, inner_mask) = parts(a)
    (outer, outer_mask) = parts(b)
    if inner.version != outer.version or inner_mask < outer_mask:
        return False
    return _masked(inner, outer_mask) == _masked(outer, outer_mask)


def within(a: str, b: str) -> bool:
    """Implement `a << b`."""
    return within_or_equal(a, b) and mask_length(a) > mask_length(b)


def overlaps(a: str, b: str) -> bool:
    """Implement `a && b`."""
    return within_or_equal(a, b) or within_or_equal(b, a)


def _moved(address: IpAddress, number: int, mask: int) -> str:
    if not 0 <= number < 1 << address.max_prefixlen:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "result is out of range")
    return _text(type(address)(number), mask)


def plus(value: str, count: int) -> str:
    """Implement `inet + bigint`."""
    address, mask = parts(value)
    return _moved(address, int(address) + count, mask)


def minus(value: str, count: int) -> str:
    return plus(value, -count)


def difference(a: str, b: str) -> int:
    """Implement `inet - inet`."""
    if not same_family(a, b):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot subtract inet values of different sizes")
    found = int(parts(a)[0]) - int(parts(b)[0])
    if not -(2**63) <= found < 2**63:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "result is out of range")
    return found


def _bitwise(combine: Callable[[int, int], int]) -> Callable[[str, str], str]:
    def apply(a: str, b: str) -> str:
        if not same_family(a, b):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot combine inet values of different sizes")
        (left, left_mask) = parts(a)
        (right, right_mask) = parts(b)
        return _moved(left, combine(int(left), int(right)), max(left_mask, right_mask))

    return apply


both: Final = _bitwise(int.__and__)
either: Final = _bitwise(int.__or__)


def inverted(value: str) -> str:
    """Implement `~ inet`."""
    address, mask = parts(value)
    return _moved(address, int(address) ^ ((1 << address.max_prefixlen) - 1), mask)
