"""How hard to fuzz: few examples in the suite, as many as wanted with TXNDB_FUZZ_EXAMPLES (`make fuzz EXAMPLES=N`).

`make fuzz` runs the tests with the mark `fuzz`."""

from __future__ import annotations

import os

from hypothesis import HealthCheck, Phase, settings

EXAMPLES = int(os.environ.get("TXNDB_FUZZ_EXAMPLES", "0"))


def seeds(few: int) -> range:
    """Seeds of one test: the first `few` in the suite."""
    return range(EXAMPLES or few)


def budget(examples: int, *, by_seed: bool = False) -> settings:
    """Settings of one test; `examples` is what the suite can afford. `by_seed`: its input is a seed, of which a smaller
    one is no simpler: looking for it would take minutes."""
    return settings(
        phases=[phase for phase in Phase if not (by_seed and phase in (Phase.shrink, Phase.explain))],
        max_examples=EXAMPLES or examples,
        deadline=None,
        derandomize=not EXAMPLES,
        suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
    )


def parse_seeds(text: str) -> list[int]:
    """Return the seeds that an argument such as `3,20-29` names."""
    spans = [part.partition("-") for part in text.split(",")]
    return [seed for first, _, last in spans for seed in range(int(first), int(last or first) + 1)]
