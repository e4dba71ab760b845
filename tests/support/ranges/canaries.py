"""Finds the canaries (deliberately injected protocol bugs) that a golden script must detect."""

from __future__ import annotations

from pathlib import Path


def canaries_of(path: Path) -> list[str]:
    """Return the protocol rule ids on a golden script's first line, such as `# canaries: K1 K3`.

    The script must fail when any one of these rules is disabled.
    """
    head = path.read_text(encoding="utf-8").partition("\n")[0]
    return head.removeprefix("# canaries:").split() if head.startswith("# canaries:") else []
