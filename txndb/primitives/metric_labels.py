"""Labels for metrics. A node's metrics are a flat dictionary, in which a name may be followed by its labels as JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping


def labeled(name: str, /, **labels: str) -> str:
    return name + json.dumps(labels)


def with_labels(metrics: Mapping[str, float], **labels: str) -> dict[str, float]:
    return {labeled(name, **labels): float(value) for name, value in metrics.items()}


def split_labels(key: str) -> tuple[str, dict[str, str]]:
    name, brace, rest = key.partition("{")
    return name, json.loads(brace + rest) if brace else {}
