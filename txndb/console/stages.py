"""Draws the stages of a running distributed query, each to the right of those that it reads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from txndb.cluster.columnar.dispatch import Progress
from txndb.console.markup import Html, tag
from txndb.console.units import duration
from txndb.sql.catalog.columnar import StageReport

STAGES_SHOWN: Final = 100
BOX_WIDTH: Final = 190
BOX_HEIGHT: Final = 99
COLUMN_WIDTH: Final = 230
ROW_HEIGHT: Final = 115
LINE_HEIGHT: Final = 17
LINE_CHARACTERS: Final = 28


def stages_drawing(query: Progress) -> Html:
    """Return a section with a box for each stage, and a line for each exchange."""
    stages = query.stages[:STAGES_SHOWN]
    corners = _corners(stages)
    lines = [
        _line(corners[source], corners[number])
        for number, stage in enumerate(stages)
        for source in stage.inputs
    ]
    boxes = [_box(number, stage, *corners[number]) for number, stage in enumerate(stages)]
    drawing = tag(
        "svg",
        lines,
        boxes,
        class_="stages",
        width=max(x for x, _ in corners) + BOX_WIDTH + 1,
        height=max(y for _, y in corners) + BOX_HEIGHT + 1,
    )
    title = f"A query of node {query.gateway}, running for {duration(query.running_us)}"
    note = (
        f"The first {STAGES_SHOWN} of {len(query.stages):,} stages."
        if len(query.stages) > STAGES_SHOWN
        else ""
    )
    return tag(
        "section",
        tag("h2", title),
        note and tag("p", note, class_="note"),
        tag("div", drawing, class_="scroll"),
    )


def _corners(stages: Sequence[StageReport]) -> list[tuple[int, int]]:
    """Return the top left corner of each stage's box."""
    columns: list[int] = []
    rows: Counter[int] = Counter()
    corners = []
    for stage in stages:
        column = max((columns[source] + 1 for source in stage.inputs), default=0)
        columns.append(column)
        corners.append((1 + column * COLUMN_WIDTH, 1 + rows[column] * ROW_HEIGHT))
        rows[column] += 1
    return corners


def _line(source: tuple[int, int], target: tuple[int, int]) -> Html:
    start_x = source[0] + BOX_WIDTH
    start_y = source[1] + BOX_HEIGHT // 2
    end_y = target[1] + BOX_HEIGHT // 2
    bend_x = (start_x + target[0]) // 2
    return tag("path", d=f"M{start_x},{start_y} C{bend_x},{start_y} {bend_x},{end_y} {target[0]},{end_y}")


def _box(number: int, stage: StageReport, x: int, y: int) -> Html:
    if stage.running_tasks:
        kind = "running"
        tasks = f"tasks: {stage.tasks} done, {stage.running_tasks} running"
    else:
        kind = "done" if stage.tasks else "waiting"
        tasks = f"tasks: {stage.tasks} done" if stage.tasks else "waiting"
    texts = (
        f"Stage {number + 1}: {stage.exchange}",
        f"from {stage.sources}",
        tasks,
        f"nodes: {', '.join(map(str, stage.nodes)) or '–'}",
        f"rows: {stage.rows:,}, reruns: {stage.reruns}",
    )
    return tag(
        "g",
        tag("title", "\n".join(texts)),
        tag("rect", x=x, y=y, width=BOX_WIDTH, height=BOX_HEIGHT, rx=6),
        [
            tag("text", _shortened(text), x=x + 8, y=y + 3 + LINE_HEIGHT * line)
            for line, text in enumerate(texts, 1)
        ],
        class_=kind,
    )


def _shortened(text: str) -> str:
    return text if len(text) <= LINE_CHARACTERS else text[: LINE_CHARACTERS - 1] + "…"
