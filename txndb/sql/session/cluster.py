"""What statements ask of the cluster's placement."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from txndb.ids import Timestamp


class RangeShape(NamedTuple):
    """A range, and by their nodes its replicas."""

    range_id: int
    start: bytes
    end: bytes
    leaseholder: int
    replicas: Sequence[int]
    dead: Sequence[int] = ()
    learning: Sequence[int] = ()
    missing: int = 0


class ClusterControl(Protocol):
    """Changes take effect at once, apart from the session's transaction. A text of None stands for the default."""

    def settings(self, name: str = "") -> list[tuple[str, str]]:
        """(name, value) of one, or of all."""

    async def set_setting(self, name: str, text: str | None) -> None:
        """Change one."""

    async def configure_zone(self, table_id: int, options: Mapping[str, str | None]) -> str:
        """Of a table, or with 0 the default one; without options all are reset. A warning, if there is one."""

    async def alter_node(self, node: int, action: str) -> None:
        """Begin to drain, decommission or recommission it."""

    async def loosen(self, keys: Sequence[bytes]) -> None:
        """Let the ranges that begin at these keys be merged away."""

    def follower_timestamp(self) -> Timestamp:
        """One that followers have closed."""

    async def newest_nearby(self, spans: Iterable[tuple[bytes, bytes]]) -> Timestamp:
        """The newest timestamp at which these keys can be read without a leaseholder."""
