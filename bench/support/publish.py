"""Writes a benchmark's result table into the documentation, rounded and without the columns of performance goals."""

from __future__ import annotations

import re
from pathlib import Path

GOALS = ("Goal", "Floor")
WITHOUT_SPREAD = (
    "Busiest node / mean",
    "Busiest node / mean, messages",
    "Busiest node / mean, time",
    "Idle node, µs/s",
    "Transaction, µs",
    "Index, ms",
    "Exact search, ms",
)
"""These columns help in tuning, but a reader cannot tell their differences from noise."""
EXACT = (
    "Commits",
    "Errors",
    "Errors at the failed node",
    "Clients",
    "Nodes",
    "Tables",
    "Elections",
    "Recall",
    "Error",
)


def _two_digits(match: re.Match[str]) -> str:
    value = float(f"{float(match[0].replace(',', '')):.2g}")
    if value >= 10 or "." not in match[0]:
        return f"{value:,.0f}"
    return min(match[0], f"{value:#.2g}", key=len)


def for_manual(text: str) -> str:
    """Return Markdown text with the numbers in its tables rounded to two significant digits.

    Performance goals, the "missed" marks and the columns in `WITHOUT_SPREAD` are removed.
    """
    lines, header = [], []
    for line in re.sub(r" \*\*missed\*\*| \(goal: [^)]*\)", "", text).splitlines():
        if not line.startswith("|"):
            lines.append(line)
            header = []
            continue
        cells = [cell.strip() for cell in line.split("|")[1:-1]]
        if header:
            cells[1:] = [
                cell
                if title in EXACT or cell[:1].isalpha()
                else re.sub(r"\d[\d,]*(\.\d+)?", _two_digits, cell)
                for title, cell in zip(header[1:], cells[1:], strict=True)
            ]
        header = header or cells
        kept = [
            cell for title, cell in zip(header, cells, strict=True) if title not in GOALS + WITHOUT_SPREAD
        ]
        lines.append(f"| {' | '.join(kept)} |")
    return "\n".join(lines) + "\n"


def text_around(path: Path, name: str) -> tuple[str, str]:
    """Return a file's text up to the marker `<!-- name -->` and from `<!-- /name -->`, or exit if one is missing."""
    head, begin, rest = path.read_text("utf-8").partition(f"<!-- {name} -->\n")
    _, end, tail = rest.partition(f"<!-- /{name} -->")
    if not end:
        raise SystemExit(f"{path} lacks the marker <!-- {name} --> or <!-- /{name} -->")
    return head + begin, end + tail


def replace_between(path: Path, name: str, text: str) -> None:
    """Replace the table between a pair of markers in a file."""
    before, after = text_around(path, name)
    path.write_text(f"{before}\n{for_manual(text)}\n{after}", "utf-8")
