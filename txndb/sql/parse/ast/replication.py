"""Syntax nodes for publications and subscriptions.

RENAME, OWNER TO, COMMENT ON and DROP PUBLICATION use the nodes that all kinds of objects share.
"""

from __future__ import annotations

from txndb.primitives.kinds import Kind
from txndb.sql.parse.ast import Expr, Name, Node, Statement, StorageParameter


class PublicationTable(Node, frozen=True, eq=False):
    """`TABLE name (columns) WHERE (condition)`."""

    name: Name
    columns: tuple[str, ...] = ()
    where: Expr | None = None


class PublicationSchema(Node, frozen=True, eq=False):
    """`TABLES IN SCHEMA name`. The name is None for CURRENT_SCHEMA."""

    name: str | None


PublicationObject = PublicationTable | PublicationSchema


class CreatePublication(Statement, frozen=True, eq=False):
    name: str
    objects: tuple[PublicationObject, ...] = ()
    options: tuple[StorageParameter, ...] = ()
    all_tables: bool = False


class ListChange(Kind):
    """How ALTER PUBLICATION changes the list of tables and schemas."""

    ADD = "ADD"
    SET = "SET"
    DROP = "DROP"


class AlterPublicationObjects(Statement, frozen=True, eq=False):
    name: str
    change: ListChange
    objects: tuple[PublicationObject, ...]


class AlterPublicationOptions(Statement, frozen=True, eq=False):
    name: str
    options: tuple[StorageParameter, ...]


class CreateSubscription(Statement, frozen=True, eq=False):
    name: str
    connection: str
    publications: tuple[str, ...]
    options: tuple[StorageParameter, ...] = ()


class SubscriptionAction(Kind):
    """The form of ALTER SUBSCRIPTION. Its value is the SQL keywords."""

    CONNECTION = "CONNECTION"
    SET_PUBLICATION = "SET PUBLICATION"
    ADD_PUBLICATION = "ADD PUBLICATION"
    DROP_PUBLICATION = "DROP PUBLICATION"
    REFRESH_PUBLICATION = "REFRESH PUBLICATION"
    REFRESH_SEQUENCES = "REFRESH SEQUENCES"
    ENABLE = "ENABLE"
    DISABLE = "DISABLE"
    SET = "SET"
    SKIP = "SKIP"


class AlterSubscription(Statement, frozen=True, eq=False):
    name: str
    action: SubscriptionAction
    options: tuple[StorageParameter, ...] = ()
    publications: tuple[str, ...] = ()
    connection: str = ""


class DropSubscription(Statement, frozen=True, eq=False):
    name: str
    if_exists: bool = False
