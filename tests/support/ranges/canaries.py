"""Finds the canaries (deliberately injected protocol bugs) that a golden script must detect."""

from __future__ import annotations

from pathlib import Path


def canaries_of(path: Path) -> list[str]:
    """Return the rules that the script's first line lists (`# canaries: K1 K3`). Disabling one must fail the script."""
    head = path.read_text(encoding="utf-8").partition("\n")[0]
    return head.removeprefix("# canaries:").split() if head.startswith("# canaries:") else []
