"""Reuses the driver tests' fixture that starts a node process."""

from __future__ import annotations

from tests.support.client.fixtures import node_url as node_url
