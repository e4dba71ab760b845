"""Finds the canaries that a golden script must catch."""

from __future__ import annotations

from pathlib import Path


def canaries_of(path: Path) -> list[str]:
    """The rules a script says it breaks without: its first line, `# canaries: K1 K3`."""
    head = path.read_text(encoding="utf-8").partition("\n")[0]
    return head.removeprefix("# canaries:").split() if head.startswith("# canaries:") else []
