"""Routes between nodes: deliberately broken variants, which stall during a lasting fault."""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.cluster.wire.routes import Routes
from txndb.sim.broken.variants import Variant

VARIANTS: Final[dict[str, list[Variant]]] = {
    "no-relays": [Variant(Routes, "_candidates", lambda self, peer, hop: [peer])],
    "timeout-per-range": [
        Variant(Node, "on_silent", lambda self, peer: self.routes.silent.pop(peer)),
    ],
}
