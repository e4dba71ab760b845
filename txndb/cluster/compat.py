"""Infers the fields that old releases omitted from a store's identity."""

from __future__ import annotations


def infer_left_host(error_bound_us: int) -> bool:
    """Infer whether the cluster spans several hosts, for an old identity or join response without `off_host`.

    The clock error bound can be zero only while all members share one host's clock.
    """
    return error_bound_us > 0


def infer_settled_bound_us(latest_bound_us: int, *, left_host: bool) -> int:
    """Infer the clock error bound that all members are known to use, for an old identity without `settled_us`."""
    return latest_bound_us if left_host else 0
