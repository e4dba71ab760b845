"""Parser actions for publications and subscriptions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.replication import (
    AlterPublicationObjects,
    AlterPublicationOptions,
    AlterSubscription,
    CreatePublication,
    CreateSubscription,
    DropSubscription,
    ListChange,
    PublicationObject,
    PublicationSchema,
    PublicationTable,
    SubscriptionAction,
)
from txndb.sql.parse.tokens import Token

definition_option = NodeBuilder(ast.StorageParameter, "name value")
create_publication = NodeBuilder(CreatePublication, "name objects options")
create_publication_of_all = NodeBuilder(CreatePublication, "name options", all_tables=True)
alter_publication_options = NodeBuilder(AlterPublicationOptions, "name options")
comment_publication = NodeBuilder(ast.Comment, "name text", kind=ObjectKind.PUBLICATION)
drop_publication = NodeBuilder(ast.Drop, "if_exists names cascade", kind=ObjectKind.PUBLICATION)
create_subscription = NodeBuilder(CreateSubscription, "name connection publications options")
subscription_connection = NodeBuilder(
    AlterSubscription, "name connection", action=SubscriptionAction.CONNECTION
)
subscription_refresh = NodeBuilder(
    AlterSubscription, "name options", action=SubscriptionAction.REFRESH_PUBLICATION
)
subscription_sequences = NodeBuilder(AlterSubscription, "name", action=SubscriptionAction.REFRESH_SEQUENCES)
comment_subscription = NodeBuilder(ast.Comment, "name text", kind=ObjectKind.SUBSCRIPTION)
drop_subscription = NodeBuilder(DropSubscription, "if_exists name _cascade")


class _ListItem(NamedTuple):
    """An item of a publication's list. Without TABLE or TABLES IN SCHEMA, it has the kind of the item before it."""

    node: PublicationObject
    has_keyword: bool


def plain_name(ctx: ParseContext, pos: int, name: str) -> ast.Name:
    return ast.Name((name,), pos=pos)


def publication_table(
    ctx: ParseContext,
    pos: int,
    keyword: Token | None,
    name: ast.Name,
    columns: list[str] | None,
    where: ast.Expr | None,
) -> _ListItem:
    return _ListItem(PublicationTable(name, tuple(columns or ()), where, pos=pos), keyword is not None)


def publication_table_named_tables(ctx: ParseContext, pos: int, word: Token) -> _ListItem:
    """At the end of a statement, `tables` arrives as a keyword because of SHOW TABLES."""
    return _ListItem(PublicationTable(plain_name(ctx, pos, word.value), pos=pos), has_keyword=False)


def publication_schema(
    ctx: ParseContext, pos: int, keyword: Token | None, name: str | None = None
) -> _ListItem:
    return _ListItem(PublicationSchema(name, pos=pos), keyword is not None)


def publication_objects(ctx: ParseContext, pos: int, items: list[_ListItem]) -> list[PublicationObject]:
    if not items[0].has_keyword:
        detail = "The list must begin with TABLE or TABLES IN SCHEMA."
        raise sql_error(SqlState.SYNTAX_ERROR, "invalid publication object list", detail=detail, position=pos)
    objects: list[PublicationObject] = []
    for node, has_keyword in items:
        if has_keyword or type(node) is type(objects[-1]):
            objects.append(node)
        elif isinstance(node, PublicationTable):
            objects.append(_as_schema(node))
        else:
            raise sql_error(SqlState.SYNTAX_ERROR, "invalid table name", position=node.pos)
    return objects


def _as_schema(node: PublicationTable) -> PublicationSchema:
    if node.where is not None:
        message = "WHERE clause not allowed for schema"
    elif node.columns:
        message = "column specification not allowed for schema"
    elif node.name.only or node.name.schema is not None:
        message = "invalid schema name"
    else:
        return PublicationSchema(node.name.name, pos=node.pos)
    raise sql_error(SqlState.SYNTAX_ERROR, message, position=node.pos)


def alter_publication_objects(
    ctx: ParseContext, pos: int, name: str, verb: Token, objects: list[PublicationObject]
) -> AlterPublicationObjects:
    return AlterPublicationObjects(name, ListChange(verb.kind), tuple(objects), pos=pos)


def rename_publication(ctx: ParseContext, pos: int, name: str, new: str) -> ast.Rename:
    return ast.Rename(ObjectKind.PUBLICATION, plain_name(ctx, pos, name), new, pos=pos)


def own_publication(ctx: ParseContext, pos: int, name: str, role: str) -> ast.Owner:
    return ast.Owner(ObjectKind.PUBLICATION, plain_name(ctx, pos, name), role, pos=pos)


def subscription_publications(
    ctx: ParseContext,
    pos: int,
    name: str,
    verb: Token,
    noun: Token,
    publications: list[str],
    options: list[ast.StorageParameter] | None,
) -> AlterSubscription:
    action = SubscriptionAction(f"{verb.kind} {noun.kind}")
    return AlterSubscription(name, action, tuple(options or ()), tuple(publications), pos=pos)


def subscription_action(
    ctx: ParseContext, pos: int, name: str, verb: Token, options: Sequence[ast.StorageParameter] = ()
) -> AlterSubscription:
    return AlterSubscription(name, SubscriptionAction(verb.kind), tuple(options), pos=pos)


def rename_subscription(ctx: ParseContext, pos: int, name: str, new: str) -> ast.Rename:
    return ast.Rename(ObjectKind.SUBSCRIPTION, plain_name(ctx, pos, name), new, pos=pos)


def own_subscription(ctx: ParseContext, pos: int, name: str, role: str) -> ast.Owner:
    return ast.Owner(ObjectKind.SUBSCRIPTION, plain_name(ctx, pos, name), role, pos=pos)
