"""Marks some parameters of a test as `breadth`, so that `make release-check` runs them instead of the gate."""

from __future__ import annotations

from collections.abc import Container, Iterable

import pytest


def only_in_gate(chosen: Container[object], values: Iterable[object], *, reason: str) -> list[object]:
    """Return `values` as parameters, of which the gate runs only the `chosen` ones."""
    breadth = pytest.mark.breadth(reason=reason)
    return [value if value in chosen else pytest.param(value, marks=breadth) for value in values]


def first_seeds_in_gate(count: int, seeds: Iterable[int]) -> list[object]:
    """Return `seeds` as parameters, of which the gate runs only the first `count`."""
    seeds = list(seeds)
    return only_in_gate(seeds[:count], seeds, reason="The gate makes the same check with other seeds.")
