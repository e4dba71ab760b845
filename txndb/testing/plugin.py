"""The pytest plugin, which provides clusters as fixtures, with fault injection and reproducible seeds.

    def test_transfer_survives(txndb_world):
        connection = txndb_world.connect()
        ...
        txndb_world.crash(1)

`txndb_world` is a simulated cluster (`txndb.testing.world`), and `txndb_cluster` a cluster of real processes
(`txndb.testing.cluster`). Both have three nodes, unless a marker such as `@pytest.mark.txndb(nodes=5)` says otherwise.
With `clocks=True` in the marker, `skew` can offset the clocks of a real cluster. `compatibility`, `settings` and
`limits` configure the nodes.

Each pytest run has a base seed, which is printed in its header, and is random unless `--txndb-seed` sets it. A test's
seed is derived from the base seed and the test's name, so a test that failed in a suite also fails alone. The report of
a failure ends with the command that repeats it and the cluster's last events.

pytest loads the plugin through the entry point `txndb`. It imports the database only when a fixture is used.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Generator, Iterator, Sequence
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder
from os.path import relpath
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

import pytest

from txndb.testing.errors import ExplorationError
from txndb.testing.output import TAKE_OUTPUT, PutBack

if TYPE_CHECKING:
    from txndb.testing.cluster import RealCluster
    from txndb.testing.world import SimulatedCluster


class _PlainImports:
    """Imports txndb's modules past pytest, which would spend seconds to rewrite all modules of a plugin's package."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path) if name.startswith("txndb.") else None


sys.meta_path.insert(0, _PlainImports)

NODES: Final = 3
STORY_LINES: Final = 30
_DEFAULTS: Final[dict[str, Any]] = {
    "nodes": NODES,
    "clocks": False,
    "compatibility": None,
    "settings": None,
    "limits": None,
}
_SEED = pytest.StashKey[int]()
_STORY = pytest.StashKey[Sequence[str]]()
"""The stash key for a cluster's last events, saved in case its fixture closes before the report is made."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--txndb-seed`."""
    group = parser.getgroup("txndb", "clusters of txndb")
    group.addoption(
        "--txndb-seed",
        type=int,
        default=None,
        metavar="N",
        help="The base seed for txndb clusters. Random by default.",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Draw the seed (once for all processes of a parallel run) and declare the marker."""
    if config.option.txndb_seed is None:
        config.option.txndb_seed = random.SystemRandom().randrange(1 << 31)
    config.addinivalue_line(
        "markers",
        "txndb(nodes=3, clocks=False, compatibility=None, settings=None, limits=None): the test's cluster",
    )


def pytest_report_header(config: pytest.Config) -> str:
    """Print the seed, so that every log of a run has it."""
    return f"txndb: --txndb-seed={config.option.txndb_seed}"


def seed_of(base: int, nodeid: str) -> int:
    """Derive a test's own seed, which does not depend on the other tests or their order."""
    return (base * 0x9E3779B1 + crc32(nodeid.encode())) % (1 << 31)


def _asked(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Return the cluster's arguments from the test's closest `txndb` marker, and warn of any others."""
    marker = request.node.get_closest_marker("txndb")
    asked = marker.kwargs if marker is not None else {}
    ignored = [*map(repr, marker.args if marker else ()), *(name for name in asked if name not in _DEFAULTS)]
    if ignored:
        message = (
            f"the marker txndb ignores {', '.join(ignored)}: it takes the keywords {', '.join(_DEFAULTS)}"
        )
        request.node.warn(pytest.PytestWarning(message))
    arguments = {name: asked.get(name, default) for name, default in _DEFAULTS.items()}
    # A test that only changes the number of nodes must keep the other options of its module.
    for outer in request.node.iter_markers("txndb"):
        arguments |= {name: outer.kwargs.get(name) for name, value in arguments.items() if value is None}
    seed = seed_of(request.config.option.txndb_seed, request.node.nodeid)
    return {**arguments, "nodes": int(arguments["nodes"]), "seed": seed}


@pytest.fixture
def txndb_world(request: pytest.FixtureRequest) -> Iterator[SimulatedCluster]:
    """A simulated cluster with virtual time and faults on demand, which is deterministic for a given seed."""
    from txndb.testing.world import SimulatedCluster

    base: int = request.config.option.txndb_seed
    arguments = _asked(request)
    del arguments["clocks"]  # Simulated clocks can always be skewed.
    with SimulatedCluster(**arguments) as world:
        request.node.stash[_SEED] = base
        try:
            yield world
        finally:
            request.node.stash[_STORY] = world.story[-STORY_LINES:]


@pytest.fixture
def txndb_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RealCluster]:
    """A cluster of real processes on this machine, below a temporary directory."""
    from txndb.testing.cluster import RealCluster

    base: int = request.config.option.txndb_seed
    directory = tmp_path_factory.mktemp("txndb")
    with RealCluster(directory, **_asked(request)) as cluster:
        request.node.stash[_SEED] = base
        try:
            yield cluster
        finally:
            request.node.stash[_STORY] = cluster.story[-STORY_LINES:]


def _take_output(item: pytest.Item) -> PutBack:
    """Empty the buffers from which pytest makes a test's report. The fixtures caplog and capsys have their own."""
    texts = {}
    plugins = item.config.pluginmanager
    if (capture := plugins.get_plugin("capturemanager")) is not None:
        texts["stdout"], texts["stderr"] = capture.read_global_capture()
    if (logs := plugins.get_plugin("logging-plugin")) is not None:
        texts["log"] = logs.report_handler.stream.getvalue().strip()
        logs.report_handler.reset()

    def put_back() -> None:
        for name, text in texts.items():
            item.add_report_section("call", name, text)

    return put_back


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Let `explore` leave the output of its other runs out of the test's report."""
    token = TAKE_OUTPUT.set(partial(_take_output, item))
    try:
        return (yield)
    finally:
        TAKE_OUTPUT.reset(token)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the command that reproduces a failed test, and the cluster's recent events, to its report."""
    report = yield
    if report.failed and _SEED in item.stash:
        path = relpath(item.path, item.config.invocation_params.dir)
        test = f"{path}::{item.nodeid.partition('::')[2]}"
        lines = [f'repeat with: pytest "{test}" --txndb-seed={item.stash[_SEED]}']
        if not (call.excinfo and call.excinfo.errisinstance(ExplorationError)):  # That has its own history.
            story = item.stash[_STORY] if _STORY in item.stash else _story_so_far(item)
            lines += story
        report.sections.append(("txndb", "\n".join(lines)))
    return report


def _story_so_far(item: pytest.Item) -> list[str]:
    """Return the recent events of the test's cluster fixture, which is still open while pytest builds the report."""
    arguments: dict[str, Any] = getattr(item, "funcargs", {})
    for name in ("txndb_world", "txndb_cluster"):
        if name in arguments:
            story: list[str] = arguments[name].story[-STORY_LINES:]
            return story
    return []
