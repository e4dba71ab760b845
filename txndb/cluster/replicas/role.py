"""What the parts around a store need of their node."""

from __future__ import annotations

from typing import Protocol

from txndb.cluster.environment import Environment
from txndb.cluster.options import NodeOptions
from txndb.cluster.policy import Policy
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.questions import Questions
from txndb.storage.engine import Engine
from txndb.txn.gateway import Gateway


class HoldingNode(Gateway, Protocol):
    """A node that holds replicas."""

    body: Environment
    options: NodeOptions
    engine: Engine
    questions: Questions

    @property
    def store(self) -> Store:
        """The replicas; there once the node has an identity."""

    @property
    def policy(self) -> Policy:
        """What operators have decided, as far as known here."""
