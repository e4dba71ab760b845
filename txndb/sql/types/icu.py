"""Sort keys and letter case from the system's ICU library, which PostgreSQL uses too. It is loaded on first use."""

from __future__ import annotations

import ctypes
import ctypes.util
import hashlib
import sys
import weakref
from collections.abc import Callable
from functools import cache, cached_property, lru_cache
from typing import Any, Final

from txndb.exceptions import FeatureNotSupportedError, InternalError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import LONG_INPUT_LENGTH, check_length, check_room, pause

_SUFFIXES: Final = ("", *(f"_{major}" for major in range(54, 200)))
"""ICU appends its major version to the names of its functions, except on macOS."""
_SEQUENCES: Final = (
    "aa Aa ae ch Ch cs dz dzs gy ij lj ll ly ng nj ny oe rr ss sz th ty ue zs a\u0308 2 10 007"
)
"""A sample text for `Collator.fingerprint`, made of character sequences that some collations sort as a unit."""
_POINTER: Final = ctypes.c_void_p
_INT: Final = ctypes.c_int32
RULES_MARK: Final = "\0"
"""Separates a locale's name from the rules that are added to it. Wherever a locale is kept, it may have such rules."""
KEYED_CHARS_MAX: Final = 8 * 1024 * 1024
_KEY_BYTES_PER_CHAR: Final = 16
RULES_CHARS_MAX: Final = 10_000
_DEFAULT: Final = -1
_CONVERSION: Final = (_INT, ctypes.c_char_p, _INT, ctypes.c_char_p, _INT)
"""How a function that converts a text begins: with its result, and the buffers of its output and input."""
_GROWTH_MAX: Final = 3
"""Case mapping turns no character into more than so many."""
_SIGNATURES: Final[dict[str, tuple[Any, ...]]] = {
    "u_strToLower": (*_CONVERSION, ctypes.c_char_p, ctypes.POINTER(_INT)),
    "u_strToUpper": (*_CONVERSION, ctypes.c_char_p, ctypes.POINTER(_INT)),
    "u_strToTitle": (*_CONVERSION, _POINTER, ctypes.c_char_p, ctypes.POINTER(_INT)),
    "u_strFoldCase": (*_CONVERSION, ctypes.c_uint32, ctypes.POINTER(_INT)),
    "u_getVersion": (None, ctypes.c_char_p),
    "u_getUnicodeVersion": (None, ctypes.c_char_p),
    "ucol_open": (_POINTER, ctypes.c_char_p, ctypes.POINTER(_INT)),
    "ucol_close": (None, _POINTER),
    "ucol_getRules": (_POINTER, _POINTER, ctypes.POINTER(_INT)),
    "ucol_openRules": (_POINTER, ctypes.c_char_p, _INT, _INT, _INT, _POINTER, ctypes.POINTER(_INT)),
    "ucol_getSortKey": (_INT, _POINTER, ctypes.c_char_p, _INT, ctypes.c_char_p, _INT),
    "ucol_getVersion": (None, _POINTER, ctypes.c_char_p),
    "uloc_countAvailable": (_INT,),
    "uloc_getAvailable": (ctypes.c_char_p, _INT),
}


@cache
def _functions() -> dict[str, Callable[..., Any]]:
    """Load ICU and return its functions by name, or an empty dict if it is not installed."""
    path = ctypes.util.find_library("icui18n") or ctypes.util.find_library("icucore")
    if path is None:
        return {}
    library = ctypes.PyDLL(path)  # ICU's calls are so short that releasing the GIL would not pay off.
    suffix = next(one for one in _SUFFIXES if hasattr(library, f"ucol_open{one}"))
    found = {name: getattr(library, name + suffix) for name in _SIGNATURES}
    for name, (result, *arguments) in _SIGNATURES.items():
        found[name].restype = result
        found[name].argtypes = arguments
    return found


def is_installed() -> bool:
    return bool(_functions())


@cache
def locales() -> frozenset[str]:
    """Return the tags of the locales that the library knows, such as "de-AT"."""
    if not (icu := _functions()):
        return frozenset()
    names = (icu["uloc_getAvailable"](at).decode() for at in range(icu["uloc_countAvailable"]()))
    return frozenset(["und", *(name.replace("_", "-") for name in names)])


def _read_version(function: str, *arguments: object) -> str:
    version = ctypes.create_string_buffer(4)
    _functions()[function](*arguments, version)
    return ".".join(map(str, version.raw[:2] + version.raw[2:].rstrip(b"\0")))


def unicode_version() -> str | None:
    """Return the version of Unicode that the library implements, or None if it is not installed."""
    return _read_version("u_getUnicodeVersion") if is_installed() else None


def library_fingerprint() -> str:
    """Return a string that identifies this node's ICU library: the fingerprint of its root collation.

    All other collations are derived from the root collation.
    """
    return collator("und").fingerprint if is_installed() else "no ICU library"


def mapped_case(function: str, language: str, text: str) -> str:
    """Apply the SQL function `lower`, `upper`, `initcap` or `casefold` by the rules of a language."""
    collator("und")  # This reports a missing library.
    name, *options = {
        "lower": ("u_strToLower", language.encode()),
        "upper": ("u_strToUpper", language.encode()),
        "initcap": ("u_strToTitle", None, language.encode()),
        "casefold": ("u_strFoldCase", language in ("tr", "az")),
    }[function]
    units = _units_of(text)
    buffer = ctypes.create_string_buffer(_GROWTH_MAX * len(units) + 2)
    status = _INT(0)
    convert = _functions()[str(name)]
    length = convert(buffer, len(buffer) // 2, units, len(units) // 2, *options, ctypes.byref(status))
    if status.value > 0:
        raise InternalError(f"ICU failed to convert the case of a text, with status {status.value}")
    return buffer.raw[: 2 * length].decode(f"utf-16-{sys.byteorder[0]}e", "surrogatepass")


def _units_of(text: str) -> bytes:
    """Return a text as ICU takes it: in UTF-16 with the machine's byte order, and without a byte order mark."""
    if len(text) > LONG_INPUT_LENGTH:
        check_length(text, KEYED_CHARS_MAX, "text to compare under an ICU collation")
        check_room(_KEY_BYTES_PER_CHAR * len(text))
        pause(len(text) // 64)
    return text.encode("utf-16", "surrogatepass")[2:]


def _with_rules(plain: int, rules: str) -> int:
    """Close a collator, and return one that has these rules after its own."""
    icu = _functions()
    length, status = _INT(0), _INT(0)
    own_rules = icu["ucol_getRules"](plain, ctypes.byref(length))
    units = ctypes.string_at(own_rules, 2 * length.value) + rules.encode("utf-16")[2:]
    icu["ucol_close"](plain)
    handle: int = icu["ucol_openRules"](
        units, len(units) // 2, _DEFAULT, _DEFAULT, None, ctypes.byref(status)
    )
    if status.value > 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'could not open collator with rules "{rules}"')
    return handle


def with_rules(locale: str, rules: str | None) -> str:
    """Return the text that stands for a locale with additional rules, after checking that ICU accepts both."""
    if rules and len(rules) > RULES_CHARS_MAX:
        message = f"the rules of a collation can have at most {RULES_CHARS_MAX} characters"
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, message)
    whole = locale + RULES_MARK + rules if rules else locale
    collator(whole)
    return whole


class Collator:
    """Computes ICU sort keys for one locale. Keys of two collators are comparable only if their `fingerprint`s are
    equal.
    """

    def __init__(self, locale: str) -> None:
        if not (icu := _functions()):
            raise FeatureNotSupportedError(
                f'the locale "{locale}" needs the ICU library, which this node does not have',
                hint="Install the system's package of libicu, and start the node again.",
            )
        status = _INT(0)
        locale, _, rules = locale.partition(RULES_MARK)
        self._handle = icu["ucol_open"](locale.encode(), ctypes.byref(status))
        if status.value > 0:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f'could not open collator for locale "{locale}"'
            )
        if rules:
            self._handle = _with_rules(self._handle, rules)
        weakref.finalize(self, icu["ucol_close"], self._handle).atexit = False
        self._get_key = icu["ucol_getSortKey"]
        self.version = _read_version("ucol_getVersion", self._handle)
        """The collation version that PostgreSQL shows.

        Equal versions do not imply equal sort keys (ICU 72 and 73 report the same version), so compare `fingerprint`
        for that.
        """

    @cached_property
    def fingerprint(self) -> str:
        """A string that identifies this collator's sort keys: ICU's version and a hash of the keys of fixed sample
        texts.

        Indexes store the fingerprint, so the way it is computed must never change.
        """
        code_points = (*range(1, 0x3100), *range(0x3100, 0xD800, 61), *range(0xE000, 0x32000, 61))
        characters = "".join(map(chr, code_points))
        digest = hashlib.blake2b(self.key(_SEQUENCES), digest_size=8)
        for start in range(0, len(characters), 64):
            digest.update(self.key(characters[start : start + 64]))
        return f"ICU {_read_version('u_getVersion')} (keys {digest.hexdigest()})"

    def key(self, text: str) -> bytes:
        """Return the sort key of a text. It ends with a zero byte, and contains no other."""
        units = _units_of(text)
        size = 2 * len(units) + 16
        while True:
            buffer = ctypes.create_string_buffer(size)
            needed = self._get_key(self._handle, units, len(units) // 2, buffer, size)
            if needed <= size:
                return buffer.raw[:needed]
            size = needed


collator: Final = lru_cache(maxsize=256)(Collator)
