"""The system catalog of subscriptions. `sql.subscriptions.status` has the tables that show their progress."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.sql.system.relations import Row, View
from txndb.sql.types.lsn import to_datum


def pg_subscription(view: View) -> Iterator[Row]:
    is_superuser = view.info.acl_checker(view.catalog).superuser
    for subscription in view.catalog.subscriptions():
        yield {
            "oid": subscription.id,
            "subdbid": subscription.database_id,
            "subskiplsn": to_datum(subscription.skip_lsn),
            "subname": subscription.name,
            "subowner": subscription.owner_id,
            "subenabled": subscription.is_enabled,
            "substream": "f",
            "subpasswordrequired": True,
            "subrunasowner": True,
            "suborigin": "any",
            "subtwophasestate": "d",
            "subdisableonerr": subscription.disable_on_error,
            "subconninfo": subscription.connection if is_superuser else "",
            "subslotname": subscription.slot_name or None,
            "subsynccommit": "on",
            "subpublications": list(subscription.publications),
        }
