"""Watches a rolling upgrade: no node uses a cluster version that one of its members does not support."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore


def version_ahead(hosts: Sequence[SimHost]) -> str:
    """Describe a node that uses a cluster version which another member's binary does not support, or return ""."""
    nodes = [host.core.node for host in hosts if host.ready and isinstance(host.core, NodeCore)]
    newest = max(nodes, key=lambda node: node.version_in_use, default=None)
    if newest is None:
        return ""
    members = {member.node for member in newest.all_members()}
    for node in nodes:
        if node.node in members and node.options.binary_version < newest.version_in_use:
            return f"node {newest.node} uses version {newest.version_in_use}, which node {node.node} does not support"
    return ""
