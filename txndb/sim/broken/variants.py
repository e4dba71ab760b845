"""The replacement that one broken variant makes."""

from __future__ import annotations

from typing import Any, NamedTuple


class Variant(NamedTuple):
    """`owner.name` becomes `value`. The owner is the class that defines a method, or the module that looks a name
    up."""

    owner: Any
    name: str
    value: Any

    def put(self) -> Variant:
        """Install the value, and return the variant that restores the old one."""
        old = self.owner.__dict__[self.name]
        setattr(self.owner, self.name, self.value)
        return Variant(self.owner, self.name, old)
