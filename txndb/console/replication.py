"""The page of logical replication: the lag of each slot and subscription, and what holds it back."""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.console.background import BackgroundRead
from txndb.console.catalog import CatalogReader, name_of
from txndb.console.markup import Html, state, table, tag
from txndb.console.query import Query
from txndb.console.units import duration, utc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.replication.status import SlotStatus, slot_statuses
from txndb.sql.subscriptions.status import SubscriptionStatus

_STALE_US: Final = 5_000_000
_COLORS: Final = {
    "streaming": "good",
    "inactive": "warning",
    "disabled": "warning",
    "failing": "bad",
    "invalid": "bad",
}


class ReplicationPage:
    """Renders the page from the status that this node has last read."""

    def __init__(self, node: Node, reader: CatalogReader) -> None:
        self._node = node
        self._reader = reader
        self._subscriptions = node.sql.subscription_monitor
        self._slots: list[SlotStatus] = []
        self._read_us = 0
        self._reading = BackgroundRead(node, self._read)

    async def _read(self) -> None:
        self._slots = await slot_statuses(self._node, self._node.sql.services.sessions)
        await self._subscriptions.refresh()
        self._read_us = self._node.env.time.wall_us()

    async def page(self, query: Query) -> object:
        await self._reading.refresh()
        if not self._read_us:
            return tag("p", "The slots and subscriptions cannot be read at the moment.", class_="notice")
        catalog = await self._reader.catalog()
        is_stale = self._node.env.time.wall_us() - self._read_us > _STALE_US
        return (
            tag("p", f"This status was last read at {utc(self._read_us)} UTC.", class_="notice")
            if is_stale
            else "",
            table(
                "Slots",
                ("slot", "database", "state", "consumer", ">lag", ">history kept", "*held back by"),
                [_slot_row(status, catalog) for status in self._slots],
                "This cluster has no replication slot.",
            ),
            table(
                "Subscriptions",
                (
                    "subscription",
                    "database",
                    "state",
                    ">lag",
                    ">tables copied",
                    ">missing rows",
                    "*held back by",
                ),
                map(_subscription_row, self._subscriptions.statuses),
                "This cluster has no subscription.",
            ),
        )


def _state(name: str) -> Html:
    return state(name, _COLORS.get(name, "busy"))


def _slot_row(status: SlotStatus, catalog: Catalog) -> tuple[object, ...]:
    slot = status.slot
    session = status.session
    activity = "inactive" if status.reader is None else status.reader.state
    return (
        slot.name,
        name_of(catalog, slot.database_id),
        _state("invalid" if slot.invalid_reason else activity),
        "–" if session is None else f"{session.application or session.user} (pid {session.process_id})",
        duration(round(status.lag_s * 1e6)),
        duration(round(status.retained_s * 1e6)),
        status.held_back_by or "–",
    )


def _subscription_row(status: SubscriptionStatus) -> tuple[object, ...]:
    skips = status.progress.skips
    return (
        status.subscription.name,
        status.database,
        _state(status.state),
        duration(round(status.lag_s * 1e6)),
        f"{status.tables_copied:,} of {len(status.members):,}",
        f"{skips.missing_updates + skips.missing_deletes:,}",
        status.held_back_by or "–",
    )
