"""The names that txndb uses of the package `regex`. Through this module, an embedded node can defer its import."""

from regex import (
    ASCII,
    DOTALL,
    IGNORECASE,
    MULTILINE,
    POSIX,
    VERBOSE,
    VERSION0,
    Match,
    Pattern,
    compile,
    error,
    escape,
)

__all__ = [
    "ASCII",
    "DOTALL",
    "IGNORECASE",
    "MULTILINE",
    "POSIX",
    "VERBOSE",
    "VERSION0",
    "Match",
    "Pattern",
    "compile",
    "error",
    "escape",
]
