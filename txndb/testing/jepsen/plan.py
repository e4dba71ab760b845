"""Divides a Jepsen run into rounds, each with one workload and a set of faults (nemeses) that can be combined.

Not all faults fit into one round. Packet loss needs network namespaces, while delay needs the TCP proxy if the kernel
has no netem. Real-time order cannot be checked when a clock exceeds its error bound, so that fault gets separate
rounds. This gives up to three kinds of round.

If there are at least as many workloads as kinds, each workload gets one kind, in a rotation that depends on the seed.
Otherwise each workload runs in every kind.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from txndb.testing.cluster import faketime_library
from txndb.testing.jepsen import disk, namespaces
from txndb.testing.jepsen.links import NETNS, PROXY
from txndb.testing.jepsen.run import Round


class RoundKind(msgspec.Struct, frozen=True):
    """A kind of round: its network implementation and its nemeses."""

    links: str
    nemesis: tuple[str, ...]


def unavailable(nemeses: Sequence[str]) -> dict[str, str]:
    """Return the nemeses that are unavailable on this machine, each with the reason."""
    missing: dict[str, str] = {}
    if "loss" in nemeses and (why := namespaces.why_not()):
        missing["loss"] = why
    if faketime_library() is None:
        for kind in ("clock", "clock-beyond"):
            if kind in nemeses:
                missing[kind] = "libfaketime is not installed (Debian: faketime)"
    if "disk-full" in nemeses and (why := disk.why_not()):
        missing["disk-full"] = why
    return missing


def kinds_of(nemeses: Sequence[str], has_namespaces: bool, has_netem: bool) -> list[RoundKind]:
    """Divide the requested faults into the kinds of round needed to inject them all on this machine.

    If no faults are requested, return one kind without faults.
    """
    inside = tuple(n for n in nemeses if n != "delay" or has_netem)
    through = tuple(n for n in nemeses if n != "loss")
    strict_inside = tuple(n for n in inside if n != "clock-beyond")
    strict_through = tuple(n for n in through if n != "clock-beyond")
    kinds = []
    if has_namespaces and strict_inside:
        kinds.append(RoundKind(NETNS, strict_inside))
    if strict_through and (not has_namespaces or set(strict_through) - set(strict_inside)):
        kinds.append(RoundKind(PROXY, strict_through))
    if "clock-beyond" in nemeses:
        beyond = RoundKind(NETNS, inside) if has_namespaces else RoundKind(PROXY, through)
        kinds.append(
            msgspec.structs.replace(beyond, nemesis=tuple(n for n in beyond.nemesis if n != "clock"))
        )
    return kinds or [RoundKind(NETNS if has_namespaces else PROXY, ())]


def plan_rounds(
    workloads: Sequence[str],
    nemeses: Sequence[str],
    missing: dict[str, str],
    *,
    nodes: int,
    seconds: float,
    clients: int,
    seed: int,
) -> list[Round]:
    """Pair the workloads with sets of faults, and return the resulting rounds, which share `seconds` equally.

    `missing` maps the faults that are unavailable on this machine to the reason.
    """
    wanted = tuple(n for n in nemeses if n not in missing)
    has_namespaces = not namespaces.why_not()
    kinds = kinds_of(wanted, has_namespaces, has_namespaces and not namespaces.why_no_netem())
    if len(workloads) >= len(kinds):
        pairs = [(workload, kinds[(seed + i) % len(kinds)]) for i, workload in enumerate(workloads)]
    else:
        pairs = [(workload, kind) for workload in workloads for kind in kinds]
    return [
        Round(
            workload=workload,
            nemesis=kind.nemesis,
            links=kind.links,
            nodes=nodes,
            clients=clients,
            seconds=seconds / len(pairs),
            seed=seed + number,
            skipped={**missing, **{n: "in another round" for n in wanted if n not in kind.nemesis}},
        )
        for number, (workload, kind) in enumerate(pairs)
    ]
