"""Marks some parameters of a test as `breadth`, so that `make release-check` runs them instead of the gate."""

from __future__ import annotations

from collections.abc import Container, Iterable

import pytest

_PARAMETER_SET = type(pytest.param())


def only_in_gate(chosen: Container[object], values: Iterable[object], *, reason: str) -> list[object]:
    """Return `values` as parameters, of which the gate runs only the `chosen` ones."""
    breadth = pytest.mark.breadth(reason=reason)
    return [value if value in chosen else pytest.param(value, marks=breadth) for value in values]


def first_seeds_in_gate(count: int, seeds: Iterable[int]) -> list[object]:
    """Return `seeds` as parameters, of which the gate runs only the first `count`."""
    seeds = list(seeds)
    return only_in_gate(seeds[:count], seeds, reason="The gate makes the same check with other seeds.")


def _axis_of(marker: pytest.Mark) -> list[dict[str, object]]:
    """Return the arguments that each value of a `parametrize` stands for, apart from those that the gate leaves out."""
    names, values = marker.args
    if isinstance(names, str):
        names = [name.strip() for name in names.split(",")]
    axis = []
    for value in values:
        if not isinstance(value, _PARAMETER_SET):
            value = pytest.param(*value) if len(names) > 1 else pytest.param(value)
        if all(mark.name != "breadth" for mark in value.marks):
            axis.append(dict(zip(names, value.values, strict=True)))
    return axis


def mark_further_combination(item: pytest.Item) -> None:
    """Apply the marker `each_value_in_gate`, which is for tests with several `parametrize` decorators.

    The gate has the combination of their first values, that of their second values, and so on. A shorter list begins
    again, until the longest has ended. All other combinations become `breadth`.
    """
    if not item.get_closest_marker("each_value_in_gate"):
        return
    axes = [_axis_of(marker) for marker in item.iter_markers("parametrize")]
    arguments = item.callspec.params.items()
    for step in range(max(map(len, axes))):
        if all(axis[step % len(axis)].items() <= arguments for axis in axes):
            return
    item.add_marker(pytest.mark.breadth(reason="The gate has each of these values in another combination."))
