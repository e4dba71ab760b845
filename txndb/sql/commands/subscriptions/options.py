"""Checks the options and the lists of publications in the statements for subscriptions."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import SubscriptionDesc
from txndb.sql.catalog.parameters import boolean
from txndb.sql.ddl.options import given_options
from txndb.sql.parse import ast
from txndb.sql.parse.ast.replication import AlterSubscription, SubscriptionAction
from txndb.sql.types.lsn import parse_lsn
from txndb.sql.types.representations import NAME_BYTES_MAX

_UNSUPPORTED: Final = ("binary", "streaming", "two_phase", "failover")
SETTABLE: Final = (
    "slot_name",
    "disable_on_error",
    "synchronous_commit",
    "binary",
    "streaming",
    "origin",
    "failover",
    "password_required",
    "run_as_owner",
)
OF_CREATE: Final = (*SETTABLE, "connect", "enabled", "create_slot", "copy_data", "two_phase")
_SLOT_NAME: Final = re.compile("[a-z0-9_]+")


class Options:
    def __init__(self, given: Sequence[ast.StorageParameter], known: Sequence[str]) -> None:
        for option in given:
            if option.name not in known:
                raise sql_error(
                    SqlState.SYNTAX_ERROR, f'unrecognized subscription parameter: "{option.name}"'
                )
        given_options(given, frozenset(known))
        self.values = {option.name: option.value for option in given}
        for name in _UNSUPPORTED:
            if self.values.get(name) == "parallel" and name == "streaming":
                continue
            if self.flag(name, default=False):
                raise FeatureNotSupportedError(f"the subscription option {name} is not supported")
        for name in ("password_required", "run_as_owner"):
            self.flag(name, default=True)
        if (origin := self.text("origin", "any").lower()) == "none":
            raise FeatureNotSupportedError("a subscription supports only origin = any")
        if origin != "any":
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized origin value: "{origin}"')
        if not boolean(self.text("synchronous_commit", "on")):
            raise FeatureNotSupportedError(
                "a subscription supports only synchronous_commit = on", hint="Every commit is durable."
            )

    def text(self, name: str, default: str) -> str:
        value = self.values.get(name, default)
        if value is None:
            raise sql_error(SqlState.SYNTAX_ERROR, f"{name} requires a parameter")
        return value

    def flag(self, name: str, *, default: bool) -> bool:
        text = self.values.get(name, str(default))
        value = True if text is None else boolean(text)
        if value is None:
            raise sql_error(SqlState.SYNTAX_ERROR, f"{name} requires a Boolean value")
        return value

    def slot_name(self, default: str) -> str:
        """Return the slot's name, which is empty for NONE."""
        if self.values.get("slot_name") == "none" or not (default or "slot_name" in self.values):
            return ""
        name = self.text("slot_name", default)
        if len(name) > NAME_BYTES_MAX:
            raise sql_error(SqlState.NAME_TOO_LONG, f'replication slot name "{name}" is too long')
        if not _SLOT_NAME.fullmatch(name):
            raise sql_error(
                SqlState.INVALID_NAME,
                f'invalid replication slot name "{name}"',
                hint="Choose a slot_name of lower case letters, digits and underscores.",
            )
        return name

    def skip_lsn(self) -> int:
        """Return the position for SKIP, which is 0 for NONE."""
        text = self.text("lsn", "none")
        if text == "none":
            return 0
        if not (lsn := parse_lsn(text)):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid WAL location (LSN): {text}")
        return lsn

    def require_off(self, names: Iterable[str], reason: str, *, default: bool) -> None:
        for name in names:
            if self.flag(name, default=default):
                raise sql_error(SqlState.SYNTAX_ERROR, f"a subscription with {reason} needs {name} = false")


def distinct_publications(names: tuple[str, ...]) -> tuple[str, ...]:
    for name, count in Counter(names).items():
        if count > 1:
            raise sql_error(SqlState.DUPLICATE_OBJECT, f'publication name "{name}" used more than once')
    return names


def changed_publications(subscription: SubscriptionDesc, node: AlterSubscription) -> tuple[str, ...]:
    names = distinct_publications(node.publications)
    if node.action == SubscriptionAction.SET_PUBLICATION:
        return names
    if node.action != SubscriptionAction.DROP_PUBLICATION:
        return distinct_publications(subscription.publications + names)
    for name in names:
        if name not in subscription.publications:
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                f'publication "{name}" is not in subscription "{subscription.name}"',
            )
    if len(names) == len(subscription.publications):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION, "cannot drop all the publications from a subscription"
        )
    return tuple(name for name in subscription.publications if name not in names)
