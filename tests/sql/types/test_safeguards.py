"""A type's definition decides its safeguards. These tests cover each new type without naming it."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.sql.functions.registry import FUNCTIONS
from txndb.sql.system.builtin import btree_class
from txndb.sql.types.core import DEFINITIONS, TypeDefinition

NEW_TYPES = [one for one in DEFINITIONS.values() if one.storable and not one.exempt_from]
USES = (
    "CREATE TABLE declared (a {type})",
    "CREATE TABLE arrays (a {type}[])",
    "CREATE TABLE copied AS SELECT NULL::{type} AS a",
    "CREATE TABLE checked (a text CHECK (a::{type} IS NULL))",
    "CREATE VIEW called AS SELECT {type}(NULL::text) IS NULL AS a",
    "CREATE TYPE composite AS (a {type})",
    "CREATE FUNCTION routine({type}) RETURNS int LANGUAGE sql AS 'SELECT 1'",
)


@pytest.mark.slow
@pytest.mark.parametrize("definition", NEW_TYPES, ids=lambda definition: definition.name)
def test_every_use_of_a_new_type_can_be_stored(definition: TypeDefinition) -> None:
    statements = [use.format(type=definition.name) for use in USES]

    async def scenario() -> None:
        session = await Database().session()
        assert await rows(session, f"SELECT NULL::{definition.name} IS NULL") == [(True,)]
        for statement in statements:
            await session.execute(statement)

    run_async(scenario())


@pytest.mark.parametrize("definition", NEW_TYPES, ids=lambda definition: definition.name)
def test_functions_of_a_new_type_yield_to_users(definition: TypeDefinition) -> None:
    for overloads in FUNCTIONS.values():
        for function in overloads:
            if definition.oid in (*function.args, function.result.oid):
                assert function.always_yields, function.name


def test_every_ordered_column_type_has_a_default_btree_class() -> None:
    ordered = [one for one in DEFINITIONS.values() if one.storable and one.ordered]
    assert [one.name for one in ordered if not btree_class(one.oid)] == []
