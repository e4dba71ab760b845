"""Sort keys from the system's ICU library, which PostgreSQL uses too. It is loaded when a collation first needs it."""

from __future__ import annotations

import ctypes
import ctypes.util
import weakref
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any, Final

from txndb.errors import FeatureNotSupportedError, sql_error

_SUFFIXES: Final = ("", *(f"_{major}" for major in range(54, 200)))
"""ICU appends its major version to the names of its functions, except on macOS."""
_POINTER: Final = ctypes.c_void_p
_INT: Final = ctypes.c_int32
_SIGNATURES: Final[dict[str, tuple[Any, ...]]] = {
    "ucol_open": (_POINTER, ctypes.c_char_p, ctypes.POINTER(_INT)),
    "ucol_close": (None, _POINTER),
    "ucol_getSortKey": (_INT, _POINTER, ctypes.c_char_p, _INT, ctypes.c_char_p, _INT),
    "ucol_getVersion": (None, _POINTER, ctypes.c_char_p),
    "uloc_countAvailable": (_INT,),
    "uloc_getAvailable": (ctypes.c_char_p, _INT),
}


@cache
def _functions() -> dict[str, Callable[..., Any]]:
    """Return the library's functions by name, or nothing if it is not installed."""
    path = ctypes.util.find_library("icui18n") or ctypes.util.find_library("icucore")
    if path is None:
        return {}
    library = ctypes.PyDLL(path)  # Its calls are too short to release the interpreter's lock for.
    suffix = next(one for one in _SUFFIXES if hasattr(library, f"ucol_open{one}"))
    found = {name: getattr(library, name + suffix) for name in _SIGNATURES}
    for name, (result, *arguments) in _SIGNATURES.items():
        found[name].restype, found[name].argtypes = result, arguments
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


class Collator:
    """The order of one locale. Keys can be compared only if their collators have the same `version`."""

    def __init__(self, locale: str) -> None:
        if not (icu := _functions()):
            raise FeatureNotSupportedError(
                f'the locale "{locale}" needs the ICU library, which this node does not have',
                hint="Install the system's package of libicu, and start the node again.",
            )
        status = _INT(0)
        self._handle = icu["ucol_open"](locale.encode(), ctypes.byref(status))
        if status.value > 0:
            raise sql_error("22023", f'could not open collator for locale "{locale}"')
        weakref.finalize(self, icu["ucol_close"], self._handle).atexit = False
        self._get_key = icu["ucol_getSortKey"]
        icu["ucol_getVersion"](self._handle, version := ctypes.create_string_buffer(4))
        self.version = ".".join(map(str, version.raw[:2] + version.raw[2:].rstrip(b"\0")))

    def key(self, text: str) -> bytes:
        """Return bytes that sort as the text does. They end with their only zero."""
        units = text.encode("utf-16", "surrogatepass")[2:]  # in the machine's byte order, without the mark
        size = 2 * len(units) + 16
        while True:
            buffer = ctypes.create_string_buffer(size)
            needed = self._get_key(self._handle, units, len(units) // 2, buffer, size)
            if needed <= size:
                return buffer.raw[:needed]
            size = needed


collator: Final = lru_cache(maxsize=256)(Collator)
