"""The list that `Connection.notices` returns.

Reading the property takes the notices, but `if conn.notices:` must not. So the list records whether the program has
looked at its items or only at its length.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


class Notices(list[str]):
    """A list of notices that knows whether the program has only tested or counted it."""

    _is_counted = False
    _is_read = False

    def unread(self) -> list[str]:
        """Return the notices if the program has asked how many there are, but has seen none of them."""
        return self.copy() if self._is_counted and not self._is_read else []

    def __len__(self) -> int:
        self._is_counted = True
        return super().__len__()

    def __iter__(self) -> Iterator[str]:
        self._is_read = True
        return super().__iter__()

    def __reversed__(self) -> Iterator[str]:
        self._is_read = True
        return super().__reversed__()

    def __getitem__(self, index: Any) -> Any:
        self._is_read = True
        return super().__getitem__(index)

    def __repr__(self) -> str:
        self._is_read = True
        return super().__repr__()
