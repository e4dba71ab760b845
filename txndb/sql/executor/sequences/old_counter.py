"""The stored form of a sequence's counter up to cluster version 3.

A counter is either `taken` or `[taken, shift, is_called]`. The sequence's values are start + shift + n * increment, and
those with n below `taken` have been used.
"""

from __future__ import annotations

from txndb.sql.catalog.descriptors import SequenceDesc

OldCounter = int | tuple[int, int, bool]


def from_old_counter(sequence: SequenceDesc, counter: OldCounter) -> tuple[int, bool]:
    """Return the sequence's `last_value` and `is_called`."""
    taken, shift, is_called = (counter, 0, counter > 0) if isinstance(counter, int) else counter
    step = sequence.increment
    low = sequence.lowest
    high = sequence.max_value
    value = sequence.start + shift + (taken - is_called) * step
    overshoot = value - high if step > 0 else low - value
    if sequence.cycle and overshoot > 0:
        cycle_length = (high - low) // abs(step) + 1
        value = (low if step > 0 else high) + (overshoot - 1) // abs(step) % cycle_length * step
    return max(low, min(value, high)), is_called
