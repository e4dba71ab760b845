"""Line charts over time, as SVG.

Text and grid lines are placed in percent and only the lines are stretched, so a chart fits any width without a script.
The values are also written into attributes, from which console.js shows those under the pointer.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import groupby
from typing import Final, NamedTuple

from txndb.console.history import Window
from txndb.console.markup import Html, tag
from txndb.console.units import Units, figure, quantity, unit_for, utc

COLORS: Final = 8
_TICKS_US: Final = tuple(minutes * 60_000_000 for minutes in (1, 5, 15, 120, 360, 2880))
_DAY_US: Final = 24 * 3600 * 1_000_000
_TIME_LABELS_MAX: Final = 5


class Line(NamedTuple):
    """A data series of a chart. It has a gap where a value is None."""

    name: str
    color: int
    values: Sequence[float | None]


def tick_step(extent: float, ticks_max: int) -> float:
    """Return the smallest step of 1, 2 or 5 times a power of ten that covers `extent` in `ticks_max` steps."""
    power = 10.0 ** math.floor(math.log10(extent / ticks_max))
    return next(power * factor for factor in (1, 2, 5, 10, 20) if power * factor * ticks_max >= extent)


def chart(title: str, units: Units, lines: Sequence[Line], window: Window, *, is_count: bool = False) -> Html:
    """Draw a chart whose vertical axis begins at zero. With `is_count`, that axis has only whole numbers."""
    highest = max((value for line in lines for value in line.values if value), default=0)
    unit, scale = unit_for(highest, units)
    step = max(tick_step(highest / scale or 4, 4), is_count)
    ticks = max(1, math.ceil(highest / scale / step))
    grid = []
    for tick in range(ticks + 1):
        y = f"{1 - tick / ticks:.2%}"
        grid += [tag("line", x2="100%", y1=y, y2=y), tag("text", figure(tick * step), x=-7, y=y, class_="y")]
    paths = [_path(line, ticks * step * scale, is_filled=len(lines) == 1) for line in lines]
    plot = tag(
        "svg",
        tag("g", grid, _time_axis(window), class_="axes"),
        tag("svg", paths, viewBox=f"0 0 {window.steps - 1} 100", preserveAspectRatio="none"),
        tag("line", y2="100%", class_="cursor"),
        class_="plot",
        role="img",
        aria_label=f"{title}, at most {quantity(highest, units)}",
    )
    heading = tag("h2", title, " ", tag("small", unit), tag("time"))
    legend = tag("p", [_legend(line, units, unit) for line in lines], class_="legend")
    return tag(
        "section", heading, legend, plot, class_="chart", data_end=window.end_us, data_step=window.step_us
    )


def _time_axis(window: Window) -> list[Html]:
    first_us = window.ends_us[0]
    length_us = window.end_us - first_us
    every_us = next(us for us in _TICKS_US if length_us <= us * _TIME_LABELS_MAX)
    pattern = "%H:%M" if every_us < _DAY_US else "%b %d"
    parts = []
    for at_us in range(-(-first_us // every_us) * every_us, window.end_us + 1, every_us):
        x = f"{(at_us - first_us) / length_us:.2%}"
        parts.append(tag("line", x1=x, x2=x, y2="100%", class_="faint"))
        parts.append(tag("text", utc(at_us, pattern), x=x, y="100%", dy=16, class_="x"))
    return parts


def _path(line: Line, top: float, *, is_filled: bool) -> Html:
    strokes = []
    areas = []
    for is_gap, run in groupby(enumerate(line.values), lambda point: point[1] is None):
        if not is_gap:
            points = [(x, 100 - 100 * (value or 0) / top) for x, value in run]
            through = " ".join(f"{x},{y:.1f}" for x, y in points)
            strokes.append(f"M{through}h0")  # The segment without length makes a single point visible.
            areas.append(f"M{points[0][0]},100 {through} {points[-1][0]},100z")
    area = tag("path", d="".join(areas), class_="area") if is_filled else ""
    return tag("g", area, tag("path", d="".join(strokes), class_="line"), class_=f"color{line.color}")


def _legend(line: Line, units: Units, axis_unit: str) -> Html:
    """Build the legend entry of a data series: its color, name and latest value.

    The value's unit is omitted if it is `axis_unit`, which the chart's heading already shows.
    """
    texts = [
        "–" if one is None else quantity(one, units).removesuffix(f" {axis_unit}") for one in line.values
    ]
    value = tag("b", texts[-1], data_values="|".join(texts))
    return tag("span", tag("i", class_=f"swatch color{line.color}"), line.name, " ", value)
