"""Subscriptions in the DDL that all kinds of objects share. `commands.subscriptions` has their own statements."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import Descriptor, SubscriptionDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast


def find_subscription(c: DdlContext, name: str) -> SubscriptionDesc:
    subscription = c.catalog.subscription(c.info.database_id, name)
    if subscription is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'subscription "{name}" does not exist')
    return subscription


def check_subscription_name_free(c: DdlContext, name: str) -> None:
    if c.catalog.subscription(c.info.database_id, name) is not None:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'subscription "{name}" already exists')


def rename_subscription(c: DdlContext, node: ast.Rename) -> None:
    subscription = find_subscription(c, node.name.name)
    check_subscription_name_free(c, node.new)
    c.apply([replace(subscription, name=node.new)])


def refuse_dropping_subscriptions(dropped: Iterable[Descriptor]) -> None:
    """Raise 55006 for a subscription, because only DROP SUBSCRIPTION removes the publisher's slot (rule X28)."""
    for descriptor in dropped:
        if isinstance(descriptor, SubscriptionDesc):
            raise sql_error(
                SqlState.OBJECT_IN_USE,
                f'subscription "{descriptor.name}" must be dropped first',
                hint="Run DROP SUBSCRIPTION in its database.",
            )
