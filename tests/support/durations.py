"""The recorded costs of the tests, and the pytest option `--record-durations`, which measures them.

A cost is the processor time of a test and of all processes below it. It is scaled with the reference loop of
`timing.py` to milliseconds on a core that runs twenty million steps a second, so records from different machines can be
mixed. A fixture that a module's tests share has a record of its own. Those of the whole session are not counted.
"""

from __future__ import annotations

import json
import os
import resource
import statistics
import sys
import time
import zlib
from collections import defaultdict, deque
from collections.abc import Generator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support import timing

FILE = Path("tests/durations.json")
STEPS_PER_MS = 20_000
PARAMETERS_LENGTH_MAX = 60
SAVE_INTERVAL_S = 30
CALIBRATION_INTERVAL_S = 1
CALIBRATIONS_MAX = 15
FIXTURES = "fixtures"


class Key(NamedTuple):
    """The place of a cost in the file. A fixture has `FIXTURES` as its function, and its name as the parameters."""

    module: str
    function: str
    parameters: str


Costs = dict[Key, int]


def key_of(item: pytest.Item) -> Key:
    module, _, name = item.nodeid.partition("::")
    function, _, parameters = name.removesuffix("]").partition("[")
    if len(parameters) > PARAMETERS_LENGTH_MAX:
        parameters = f"{parameters[:PARAMETERS_LENGTH_MAX]} {zlib.crc32(parameters.encode()):08x}"
    return Key(module, function, parameters)


def load(root: Path) -> Costs:
    """Return the costs that are recorded in the repository at `root`."""
    path = root / FILE
    modules = json.loads(path.read_text("ascii")) if path.exists() else {}
    return {
        Key(module, function, parameters): cost_ms
        for module, functions in modules.items()
        for function, costs in functions.items()
        for parameters, cost_ms in costs.items()
    }


def save(root: Path, costs: Costs) -> None:
    """Write the costs with one line for each function, so that Git can merge the changes of several branches."""
    modules: dict[str, dict[str, dict[str, int]]] = defaultdict(lambda: defaultdict(dict))
    for key, cost_ms in sorted(costs.items()):
        modules[key.module][key.function][key.parameters] = cost_ms
    blocks = []
    for module, functions in modules.items():
        lines = [f"  {json.dumps(name)}: {json.dumps(cases)}" for name, cases in functions.items()]
        blocks.append(json.dumps(module) + ": {\n" + ",\n".join(lines) + "\n}")
    (root / FILE).write_text("{\n" + ",\n".join(blocks) + "\n}\n", "ascii")


def _descendants_s() -> float:
    """Return the processor time of all processes below this one, whether they still run or have been waited for."""
    children = defaultdict(list)
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
                fields = file.read().rpartition(b")")[2].split()
        except OSError:
            continue  # The process has just ended.
        parent = int(fields[1])
        ticks = sum(map(int, fields[11:15]))  # These are utime, stime, cutime and cstime.
        children[parent].append((int(pid), ticks))

    def ticks_below(parent: int) -> int:
        return sum(ticks + ticks_below(child) for child, ticks in children[parent])

    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return ended.ru_utime + ended.ru_stime + ticks_below(os.getpid()) / os.sysconf("SC_CLK_TCK")


class Meter:
    """A plugin that charges processor time to the running test or shared fixture, and adds it to the test's report."""

    def __init__(self) -> None:
        self._accounts: list[Key | None] = [None]
        """Time is charged to the last of these. None stands for time that is not recorded."""
        self._charged_s: dict[Key | None, float] = defaultdict(float)
        self._own_s = 0.0
        self._descendants_s = 0.0
        self._calibrations_s: deque[float] = deque(maxlen=CALIBRATIONS_MAX)
        self._calibration_due_s = 0.0

    def _charge(self) -> None:
        own_s = time.process_time()
        descendants_s = _descendants_s()
        self._charged_s[self._accounts[-1]] += own_s - self._own_s + descendants_s - self._descendants_s
        self._descendants_s = descendants_s
        self._own_s = time.process_time()

    def _enter(self, account: Key | None) -> None:
        self._charge()
        self._accounts.append(account)

    def _leave(self) -> None:
        self._charge()
        self._accounts.pop()

    def _reference_ms_s(self) -> float:
        """Return the seconds that this machine has lately needed for one millisecond of the reference core."""
        if time.monotonic() >= self._calibration_due_s:
            self._calibrations_s.append(timing.duration_s(STEPS_PER_MS))
            self._calibration_due_s = time.monotonic() + CALIBRATION_INTERVAL_S
        return statistics.median(self._calibrations_s)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> None:
        self._enter(key_of(item))

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, object, object]:
        if request.scope == "function":
            return (yield)
        account = Key(request.node.nodeid, FIXTURES, request.fixturename)
        # Finalizers run in reverse order, so these two keep the fixture's teardown out of the last test's cost.
        request.addfinalizer(self._leave)
        self._enter(account if request.scope == "module" else None)
        try:
            return (yield)
        finally:
            self._leave()
            request.addfinalizer(lambda: self._enter(None))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            self._leave()
            unit_s = self._reference_ms_s()
            report.costs = [
                (*key, max(1, round(charged_s / unit_s))) for key, charged_s in self._charged_s.items() if key
            ]
            self._charged_s.clear()
        return report


class Recorder:
    """A plugin that merges the reported costs into the file. It saves often, so an interrupted run is not lost."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._costs: Costs = {}
        self._skipped: set[str] = set()
        self._saved_at_s = time.monotonic()

    def _save(self) -> None:
        save(self._root, load(self._root) | self._costs)
        self._saved_at_s = time.monotonic()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.skipped:
            self._skipped.add(report.nodeid)
        if report.nodeid not in self._skipped:
            for *key, cost_ms in getattr(report, "costs", ()):
                self._costs[Key(*key)] = cost_ms
        if time.monotonic() > self._saved_at_s + SAVE_INTERVAL_S:
            self._save()

    def pytest_sessionfinish(self) -> None:
        self._save()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", action="store_true", help=f"merge the tests' costs into {FILE}")


def pytest_configure(config: pytest.Config) -> None:
    if not config.getoption("record_durations"):
        return
    if sys.platform != "linux":
        raise pytest.UsageError("--record-durations needs Linux, because it finds child processes in /proc")
    config.pluginmanager.register(Meter())
    is_xdist_worker = hasattr(config, "workerinput")
    if not is_xdist_worker:
        config.pluginmanager.register(Recorder(config.rootpath))
