"""Sets the number of examples that each fuzz test runs.

The regular suite runs only a few. `make fuzz EXAMPLES=N` sets TXNDB_FUZZ_EXAMPLES, and runs the tests marked `fuzz`.
It never runs fewer examples than the regular suite, so `make release-check` need not run these tests twice.
"""

from __future__ import annotations

import os

from hypothesis import HealthCheck, Phase, settings

EXAMPLES = int(os.environ.get("TXNDB_FUZZ_EXAMPLES", "0"))


def seeds(few: int) -> range:
    """Return the random seeds for a fuzz test: `range(few)`, unless TXNDB_FUZZ_EXAMPLES sets a higher count."""
    return range(max(EXAMPLES, few))


def budget(examples: int, *, by_seed: bool = False) -> settings:
    """Return the Hypothesis settings for a test that runs `examples` examples in the regular suite.

    Set `by_seed` if the input is a random seed. It disables shrinking, which would take minutes and simplify nothing.
    """
    return settings(
        phases=[phase for phase in Phase if not (by_seed and phase in (Phase.shrink, Phase.explain))],
        max_examples=examples + EXAMPLES,
        deadline=None,
        derandomize=not EXAMPLES,
        suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
    )


def parse_seeds(text: str) -> list[int]:
    """Parse a command-line argument such as `3,20-29` into a list of random seeds."""
    spans = [part.partition("-") for part in text.split(",")]
    return [seed for first, _, last in spans for seed in range(int(first), int(last or first) + 1)]
