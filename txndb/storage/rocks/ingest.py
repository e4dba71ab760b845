"""The SST files that a RocksDB engine ingests (rule Z6). They wait in its directory, where RocksDB ignores them."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from rocksdict import Options, SstFileWriter

from txndb.storage.engine import Pair

_SUFFIX: Final = ".incoming"


class RocksFile:
    """A `txndb.storage.engine.SortedFile`. `options` must be a function that another process can import."""

    def __init__(self, directory: str, options: Callable[[], Options]) -> None:
        self.path = os.path.join(os.path.abspath(directory), secrets.token_hex(8) + _SUFFIX)
        self._options = options

    def write(self, pairs: Iterable[Pair]) -> Self:
        writer = SstFileWriter(self._options())
        try:
            writer.open(self.path)
            for key, value in pairs:
                writer[key] = value
            writer.finish()
        except Exception as error:  # the binding raises plain Exception
            raise OSError(f"cannot write {self.path}: {error}") from error
        return self

    def discard(self) -> None:
        with suppress(OSError):  # The next start removes it.
            os.unlink(self.path)


def remove_leftovers(directory: str) -> None:
    """Remove the files that an earlier process did not ingest."""
    for path in Path(directory).glob(f"*{_SUFFIX}"):
        with suppress(OSError):
            path.unlink()
