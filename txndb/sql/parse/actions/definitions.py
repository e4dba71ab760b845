"""Parser actions for range types, and for text search configurations and dictionaries."""

from __future__ import annotations

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, unsupported
from txndb.sql.parse.ast.definitions import (
    AlterSearchConfiguration,
    AlterSearchDictionary,
    CreateRange,
    CreateSearchObject,
    DefinitionOption,
    DropMapping,
    ReplaceDictionary,
    SetMapping,
)
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.tokens import Token

object_option = NodeBuilder(DefinitionOption, "name value")
create_range = NodeBuilder(CreateRange, "name options")
create_search_object = NodeBuilder(CreateSearchObject, "kind name options")
rename_search_object = NodeBuilder(ast.Rename, "kind name new")
move_search_object = NodeBuilder(ast.Rename, "kind name new", schema=True)
own_search_object = NodeBuilder(ast.Owner, "kind name role")
add_mapping = NodeBuilder(SetMapping, "token_types dictionaries")
override_mapping = NodeBuilder(SetMapping, "token_types dictionaries", overrides=True)
replace_in_mapping = NodeBuilder(ReplaceDictionary, "token_types old new")
replace_dictionary = NodeBuilder(ReplaceDictionary, "old new")
drop_mapping = NodeBuilder(DropMapping, "if_exists token_types")


def search_kind(ctx: ParseContext, pos: int, word: Token) -> ObjectKind:
    if word.value in ("parser", "template"):
        unsupported(f"users' text search {word.value}s are", pos)
    if word.value not in ("configuration", "dictionary"):
        raise ctx.fail(word.start + 1)
    return ObjectKind(f"TEXT SEARCH {word.value.upper()}")


def alter_search_dictionary(
    ctx: ParseContext, pos: int, kind: ObjectKind, name: ast.Name, options: list[DefinitionOption]
) -> AlterSearchDictionary:
    if kind != ObjectKind.SEARCH_DICTIONARY:
        raise ctx.fail(options[0].pos)
    return AlterSearchDictionary(name, tuple(options), pos=pos)


def alter_search_configuration(
    ctx: ParseContext,
    pos: int,
    kind: ObjectKind,
    name: ast.Name,
    change: SetMapping | ReplaceDictionary | DropMapping,
) -> AlterSearchConfiguration:
    if kind != ObjectKind.SEARCH_CONFIGURATION:
        raise ctx.fail(change.pos)
    return AlterSearchConfiguration(name, change, pos=pos)
