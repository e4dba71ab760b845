"""A simulated cluster with web consoles."""

from __future__ import annotations

import html
import re
from collections import defaultdict

from tests.support.cluster.placement_world import PlaceWorld
from txndb.console.console import Console
from txndb.console.history import SAMPLE_US


class MemoryFiles:
    """The files of a console's history, which outlast a simulated node."""

    def __init__(self):
        self.contents = {}

    async def read(self, name, bytes_max):
        return self.contents.get(name, b"")[:bytes_max]

    async def write(self, name, data):
        self.contents[name] = data


class ConsoleWorld(PlaceWorld):
    """A simulated cluster whose nodes serve the web console."""

    def __init__(self, *arguments, **settings):
        self.consoles = {}
        self.files = defaultdict(MemoryFiles)
        super().__init__(*arguments, **settings)

    def join(self, number):
        super().join(number)
        self.consoles[number] = self.inside(number, self._open(self.node(number)))

    async def _open(self, node):
        log = [f"2026-01-01T00:00:0{node.node}.000Z <b>hello from {node.node}"]
        return Console(node, log, node.metrics, self.files[node.node])

    def restart(self, number):
        """Kill a node, and start it again with a new console on the same files."""
        self.hosts[number - 1].kill()
        self.hosts[number - 1].start()
        self.wait(5)
        self.consoles[number] = self.inside(number, self._open(self.node(number)))

    def inside(self, number, work, bound_s=60.0):
        return self.finish(self.hosts[number - 1].incarnation.spawn(work), bound_s)

    def html(self, name, bound_s=0.6, **options):
        first = min(self.consoles)
        return self.inside(first, self.consoles[first].page(name, options), bound_s)

    def text(self, name, bound_s=0.6, **options):
        """Return the web console page `name` as plain text, with `|` after each table cell.

        The page comes from the lowest-numbered node that has a console.
        """
        page = self.html(name, bound_s, **options).replace("</td>", " | ").replace("</thead>", " / ")
        return html.unescape(" ".join(re.sub("<[^>]*>", "", page.partition("<main>")[2]).split()))

    def lines(self, title, **options):
        """Return the data of the chart `title` on the console's overview page, as a list of values for each series
        name.

        The values are the strings that the chart's tooltip shows.
        """
        chart = (
            self.html("overview", **options).partition(f"<h2>{title} <small")[2].partition("</section>")[0]
        )
        found = re.findall(r'</i>([\w ]+) <b data-values="([^"]*)"', chart)
        return {name: values.split("|") for name, values in found}

    def record(self, number, count, spent_us):
        for _ in range(count):
            self.node(number).sql.services.statements.count(0, 0, "SELECT", None, spent_us, failed=False)

    def next_sample(self):
        """Advance simulated time until the web console has taken its next sample of the metrics."""
        self.wait(2 + -self.node(1).env.time.wall_us() % SAMPLE_US / 1e6)
