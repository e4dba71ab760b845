"""`Variant`, a reversible monkey patch that replaces one function or attribute with a deliberately broken one."""

from __future__ import annotations

from typing import Any, NamedTuple


class Variant(NamedTuple):
    """A monkey patch that sets the attribute `name` of `owner` to `value`.

    For a method, `owner` is the class that defines it. For a function, it is the module in which callers look it up.
    """

    owner: Any
    name: str
    value: Any

    def put(self) -> Variant:
        """Install the value, and return the variant that restores the old one."""
        old = self.owner.__dict__[self.name]
        setattr(self.owner, self.name, self.value)
        return Variant(self.owner, self.name, old)
