"""Describes an optional feature of simulated runs: which seeds select it, what it requires, and what it changes.

The table of features is in `txndb.sim.options`.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import msgspec
from msgspec.structs import replace

from txndb.sim.seeds import derive
from txndb.sim.world_options import WorldOptions


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """What the caller of `draw_options` allows and demands."""

    sql: bool
    allowed: tuple[str, ...]
    """The categories of faults that the run may have."""
    used: tuple[str, ...]
    """The categories of machine faults that are allowed, and that the seed has selected."""
    names_categories: bool
    """Whether the caller has listed the categories, instead of allowing all."""
    overrides: dict[str, bool | None]
    """Whether the feature with this stream is wanted, whatever the seed and the allowed categories say."""


Change = Callable[[WorldOptions, Random, Request], WorldOptions]


class Feature(msgspec.Struct, frozen=True):
    """A change to the options of some runs."""

    stream: str
    """The name of its random stream, which keeps it from shifting a seed's other choices."""
    share: float | None
    """The share of the seeds that select it with the stream's first number, or None to leave that to `change`."""
    change: Change
    category: str = ""
    """The category of faults that must be allowed, if any."""
    since: int = 0
    """The oldest cluster version with which the run may begin."""
    needs_sql: bool = True
    needs_real_time: bool = False
    """Whether clocks must stay within their bound, as they must for any snapshot."""
    only_if: Callable[[WorldOptions], bool] = lambda options: True
    always_for: str = ""
    """A workload that gets it with every seed."""

    def apply(self, options: WorldOptions, request: Request) -> WorldOptions:
        """Return the options with this feature, or unchanged if the run does not or cannot have it."""
        rng = derive(options.seed, self.stream)
        is_drawn = self.share is None or rng.random() < self.share or options.workload == self.always_for
        is_wanted = request.overrides.get(self.stream)
        if is_wanted is None:
            is_wanted = is_drawn and (not self.category or self.category in request.allowed)
        is_possible = (
            (request.sql or not self.needs_sql)
            and (options.real_time_holds or not self.needs_real_time)
            and options.first_version >= self.since
            and self.only_if(options)
        )
        return self.change(options, rng, request) if is_wanted and is_possible else options


def with_values(**values: object) -> Change:
    """Return a change that gives some options fixed values."""
    return lambda options, rng, request: replace(options, **values)


def with_action(kind: str, *, weight: float = 0.5, every_us: int = 600_000, **values: object) -> Change:
    """Return a change that adds an operator action, lets actions happen at least every `every_us`, and sets values."""
    return lambda options, rng, request: replace(
        options,
        database_kinds=add_kind(options.database_kinds, kind, weight),
        database_every_us=min(options.database_every_us, every_us),
        **values,
    )


def with_fault(kind: str, *, weight: float) -> Change:
    """Return a change that adds a fault."""
    return lambda options, rng, request: replace(
        options, fault_kinds=add_kind(options.fault_kinds, kind, weight)
    )


def add_kind(kinds: tuple[str, ...], kind: str, weight: float) -> tuple[str, ...]:
    """Add a kind so that it is picked `weight` times as often as all the earlier ones together."""
    return kinds + (kind,) * max(1, int(len(kinds) * weight))
