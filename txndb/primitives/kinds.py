"""The base class of enums whose members stand for strings in plans, messages and generated code."""

from __future__ import annotations

import enum


class Kind(enum.StrEnum):
    """A string enum whose `repr` is a string literal, so that generated code can contain a member."""

    def __repr__(self) -> str:
        return repr(self.value)
