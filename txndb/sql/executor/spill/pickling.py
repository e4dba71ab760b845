"""Encodes the rows that operators spill. They are pickled, because only this process ever reads the file."""

from __future__ import annotations

import copyreg
import pickle
from io import BytesIO
from typing import Any, Final, NoReturn, TypeVar

from txndb.exceptions import InternalError

C = TypeVar("C", bound=type)

_BY_REFERENCE: Final[list[type]] = []


def spilled_by_reference(container: C) -> C:
    """Mark a class whose instances stay in memory when a row that has one is spilled, such as those with a file."""
    _BY_REFERENCE.append(container)
    return container


def _referenced(identity: int) -> NoReturn:
    """Stands for such an instance in a pickle. `_Unpickler` replaces this function."""
    raise InternalError(
        f"a spilled row refers to in-memory object {identity}, but was read without the codec that holds it"
    )


class _Unpickler(pickle.Unpickler):
    referenced: dict[int, object]

    def find_class(self, module: str, name: str) -> Any:
        target = super().find_class(module, name)
        return self.referenced.__getitem__ if target is _referenced else target


class RowCodec:
    """Encodes and decodes the blocks of one file, and keeps the objects that they refer to."""

    def __init__(self) -> None:
        self._referenced: dict[int, object] = {}

    def encode(self, rows: Any) -> bytes:
        output = BytesIO()
        pickler = pickle.Pickler(output, 5)
        pickler.dispatch_table = copyreg.dispatch_table | dict.fromkeys(_BY_REFERENCE, self._refer_to)
        pickler.dump(rows)
        return output.getvalue()

    def _refer_to(self, container: object) -> Any:
        self._referenced[id(container)] = container
        return _referenced, (id(container),)

    def decode(self, data: bytes) -> Any:
        if not self._referenced:
            return pickle.loads(data)
        unpickler = _Unpickler(BytesIO(data))
        unpickler.referenced = self._referenced
        return unpickler.load()
