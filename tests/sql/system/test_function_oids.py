"""The oids of built-in functions are unique and stable, because rows may store them as regproc values."""

import txndb
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.functions.registry import EXTENSION_NAMES, FUNCTIONS, overloads_of
from txndb.sql.system import catalog_functions
from txndb.sql.system.builtin import Function, described, function_oid, number_functions


def numbered(*more):
    over_catalog = [described(f) for one in catalog_functions() for f in overloads_of(one)]
    return {(f.name, f.args): f.oid for f in number_functions([*over_catalog, *more])}


def test_no_two_functions_share_an_oid():
    oids = list(numbered().values())
    assert len(set(oids)) == len(oids), "assign an oid to the new function in functions.tables"
    assert max(oids) < FIRST_USER_ID


def test_adding_a_function_changes_no_existing_oid():
    before, after = numbered(), numbered(Function(0, "aaa", (23,), 23))
    assert after.pop(("aaa", (23,))) not in before.values()
    assert after == before


def test_released_function_oids_are_stable():
    oids = numbered()
    assert oids["xidsend", (28,)] == 15243
    assert oids["now", ()] == 14652
    assert function_oid("substring", (25, 25, 25)) == 7342


def test_extension_functions_record_their_extension():
    assert {one.extension for one in FUNCTIONS["digest"]} == {"pgcrypto"}
    assert {one.extension for one in FUNCTIONS["strpos"]} == {"", "citext"}
    assert {"similarity", "uuid_generate_v4"} <= EXTENSION_NAMES
    assert not {"strpos", "gen_random_uuid"} & EXTENSION_NAMES


def test_no_two_operators_or_casts_share_an_oid():
    with txndb.connect(":memory:") as conn:
        for table in ("pg_operator", "pg_cast"):
            assert conn.execute(f"SELECT count(*) = count(DISTINCT oid) FROM {table}").fetchall() == [(True,)]
