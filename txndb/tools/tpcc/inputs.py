"""The size of a TPC-C database, and the random values of its rows and transactions."""

from __future__ import annotations

import random
from typing import Final, NamedTuple

ITEMS: Final = 100_000
DISTRICTS: Final = 10
_SYLLABLES: Final = ("BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING")
NAME_OFFSET_AT_LOAD: Final = 57
NAME_OFFSET_AT_RUN: Final = 157
"""The two constants C for last names must differ by 65 to 119 (2.1.6.1)."""
_CUSTOMER_OFFSET: Final = 301
_ITEM_OFFSET: Final = 4_703


class Scale(NamedTuple):
    """With fewer items than the specification's `ITEMS`, there are proportionally fewer customers and orders."""

    warehouses: int
    items: int = ITEMS

    @property
    def customers(self) -> int:
        """The number of customers, and of initial orders, in each district."""
        return max(3, self.items * 3 // 100)

    @property
    def last_names(self) -> int:
        return min(1000, self.customers // 3)

    @property
    def delivered_orders(self) -> int:
        """The number of each district's initial orders that are delivered."""
        return self.customers * 7 // 10


def last_name(number: int) -> str:
    """Return the last name for a number below 1,000 (4.3.2.3)."""
    return "".join(_SYLLABLES[int(digit)] for digit in f"{number:03}")


class Inputs:
    """Draws values from the specification's distributions."""

    def __init__(self, rand: random.Random, scale: Scale) -> None:
        self.between = rand.randint
        self._rand = rand
        self._scale = scale

    def chance(self, percent: int) -> bool:
        return self._rand.random() * 100 < percent

    def _non_uniform(self, mask: int, low: int, high: int, offset: int) -> int:
        """Compute NURand (2.1.6)."""
        return ((self.between(0, mask) | self.between(low, high)) + offset) % (high - low + 1) + low

    def district(self) -> int:
        return self.between(1, DISTRICTS)

    def customer(self) -> int:
        return self._non_uniform(1023, 1, self._scale.customers, _CUSTOMER_OFFSET)

    def item(self) -> int:
        return self._non_uniform(8191, 1, self._scale.items, _ITEM_OFFSET)

    def last_name(self, offset: int = NAME_OFFSET_AT_RUN) -> str:
        return last_name(self._non_uniform(255, 0, self._scale.last_names - 1, offset))

    def other_warehouse(self, home: int) -> int:
        """Return a warehouse other than `home`, if there is one."""
        count = self._scale.warehouses
        return (home + self.between(0, max(0, count - 2))) % count + 1

    def money(self, low_cents: int, high_cents: int) -> str:
        return f"{self.between(low_cents, high_cents) / 100:.2f}"

    def rate(self, high: float) -> str:
        return f"{self._rand.uniform(0, high):.4f}"

    def text(self, shortest: int, longest: int) -> str:
        length = self.between(shortest, longest)
        return self._rand.randbytes(length // 2 + 1).hex()[:length]

    def product_data(self) -> str:
        """Return I_DATA or S_DATA, a tenth of which contain the word ORIGINAL."""
        text = self.text(26, 50)
        if self.chance(10):
            start = self.between(0, len(text) - 8)
            return text[:start] + "ORIGINAL" + text[start + 8 :]
        return text

    def address(self) -> tuple[str, ...]:
        """Return two streets, a city, a state and a zip code."""
        return (*(self.text(10, 20) for _ in range(3)), self.text(2, 2), f"{self.between(0, 9999):04}11111")
