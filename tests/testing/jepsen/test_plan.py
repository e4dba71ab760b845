"""Tests of how `txndb jepsen` assigns fault injectors (nemeses) to test rounds and chooses network partitions."""

from __future__ import annotations

from random import Random

import pytest
from click.testing import CliRunner

from txndb.shell.cli import main
from txndb.testing.jepsen.links import NETNS, PROXY
from txndb.testing.jepsen.nemesis import NEMESES, draw_partition
from txndb.testing.jepsen.plan import RoundKind, kinds_of, plan_rounds

WITHOUT_DELAY = tuple(n for n in NEMESES if n not in ("delay", "clock-beyond"))


WITHOUT_LOSS = tuple(n for n in NEMESES if n not in ("loss", "clock-beyond"))


def test_jepsen_splits_the_full_set_of_faults_into_three_groups_that_can_each_run_together() -> None:
    beyond = tuple(n for n in NEMESES if n not in ("delay", "clock"))
    assert kinds_of(NEMESES, True, False) == [
        RoundKind(NETNS, WITHOUT_DELAY),
        RoundKind(PROXY, WITHOUT_LOSS),
        RoundKind(NETNS, beyond),
    ]


@pytest.mark.parametrize(
    "nemeses, has_namespaces, has_netem, kinds",
    [
        (("kill",), True, False, [RoundKind(NETNS, ("kill",))]),
        (("kill",), False, False, [RoundKind(PROXY, ("kill",))]),
        (("delay",), True, False, [RoundKind(PROXY, ("delay",))]),
        (("delay",), True, True, [RoundKind(NETNS, ("delay",))]),
        (("delay", "loss"), True, True, [RoundKind(NETNS, ("delay", "loss"))]),
        (("delay", "loss"), True, False, [RoundKind(NETNS, ("loss",)), RoundKind(PROXY, ("delay",))]),
        (("clock-beyond",), True, False, [RoundKind(NETNS, ("clock-beyond",))]),
        (
            ("clock", "clock-beyond"),
            False,
            False,
            [RoundKind(PROXY, ("clock",)), RoundKind(PROXY, ("clock-beyond",))],
        ),
        ((), False, False, [RoundKind(PROXY, ())]),
    ],
)
def test_incompatible_faults_are_injected_in_separate_jepsen_rounds(
    nemeses: tuple[str, ...], has_namespaces: bool, has_netem: bool, kinds: list[RoundKind]
) -> None:
    assert kinds_of(nemeses, has_namespaces, has_netem) == kinds


def test_jepsen_plan_divides_the_duration_among_rounds_and_lists_skipped_faults() -> None:
    rounds = plan_rounds(
        ("bank", "append"), ("kill", "loss"), {"loss": "no root"}, nodes=3, seconds=60, clients=5, seed=7
    )
    assert [(r.workload, r.nemesis, r.seconds, r.seed) for r in rounds] == [
        ("bank", ("kill",), 30, 7),
        ("append", ("kill",), 30, 8),
    ]
    assert rounds[0].skipped == {"loss": "no root"}
    assert rounds[0].setup().small_disks == frozenset() and rounds[0].real_time


def test_disk_full_fault_in_a_single_node_cluster_targets_that_node() -> None:
    (planned,) = plan_rounds(("bank",), ("disk-full",), {}, nodes=1, seconds=5, clients=1, seed=7)
    assert planned.setup().small_disks == {1}


@pytest.mark.slow
def test_seed_selects_which_workload_runs_with_skew_beyond_the_clock_error_bound() -> None:
    workloads = ("bank", "append", "register")
    found = {
        seed: [
            r.real_time for r in plan_rounds(workloads, NEMESES, {}, nodes=3, seconds=9, clients=5, seed=seed)
        ]
        for seed in range(6)
    }
    beyond = {
        seed: [i for i, real_time in enumerate(times) if not real_time] for seed, times in found.items()
    }
    assert all(beyond.values()) and {i for places in beyond.values() for i in places} == {0, 1, 2}


def test_unknown_nemesis_is_rejected_with_a_list_of_valid_ones() -> None:
    result = CliRunner().invoke(main, ["jepsen", "--workload", "bank", "--nemesis", "meteor"])
    assert result.exit_code == 2 and "meteor" in result.output and "disk-full" in result.output


@pytest.mark.parametrize("seed", range(40))
def test_random_network_partition_blocks_links_that_match_its_description(seed: int) -> None:
    nodes = [1, 2, 3, 4, 5]
    name, links = draw_partition(Random(seed), nodes, lambda: [4, 2])
    assert links and len(links) == len(set(links)) and all(a != b for a, b in links)
    both_ways = all((b, a) in links for a, b in links)
    assert both_ways != ("cannot" in name)
    if "alone" in name:
        (alone,) = [n for n in nodes if sum(n in link for link in links) == 8]
        assert f"node {alone} alone" in name and (alone == 4 or "leader" not in name)
    if name.startswith("ring"):
        assert all(sum(n in link for link in links) == 4 for n in nodes), "each node must keep two peers"
    if name.startswith("bridge"):
        whole = [n for n in nodes if not any(n in link for link in links)]
        assert len(whole) == 1 and name.startswith(f"bridge {whole[0]}")


@pytest.mark.parametrize("nodes", [2, 3, 4])
def test_network_partition_of_a_small_cluster_blocks_at_least_one_link(nodes: int) -> None:
    drawn = [draw_partition(Random(seed), range(1, nodes + 1), lambda: []) for seed in range(60)]
    assert all(links for _, links in drawn)
    assert any(name.startswith("ring") for name, _ in drawn) == (nodes > 3)
