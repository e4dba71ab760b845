"""`Variant`, a reversible monkey patch that replaces one function or attribute with a deliberately broken one."""

from __future__ import annotations

from typing import Any, NamedTuple


class Variant(NamedTuple):
    """A monkey patch that sets the attribute `name` of `owner` to `value`.

    For a method, `owner` is the class that defines it. For a function, it is the module in which callers look it up.
    For an entry in a table of handlers, it is the table, and `name` is the entry's key.
    """

    owner: Any
    name: Any
    value: Any

    def get(self) -> Any:
        """Return the value that is installed now, or raise `KeyError` if the owner has no such name."""
        return (self.owner if isinstance(self.owner, dict) else vars(self.owner))[self.name]

    def put(self) -> Variant:
        """Install the value, and return the variant that restores the old one."""
        old = self.get()
        if isinstance(self.owner, dict):
            self.owner[self.name] = self.value
        else:
            setattr(self.owner, self.name, self.value)
        return Variant(self.owner, self.name, old)
