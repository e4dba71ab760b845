"""Introspection queries, such as those of psql's backslash commands, return the same rows as on PostgreSQL."""

from __future__ import annotations

import asyncio
from typing import Any

import psycopg
import pytest

from tests.support.postgres.records import Records
from tests.support.postgres.reference import reference_database
from tests.support.sql.client_statements import captured_statements, catalog_queries, psql_commands
from tests.support.sql.sample_schema import SAMPLE, as_texts, make_session, texts
from txndb.exceptions import TxndbError

pytestmark = pytest.mark.slow

_RELATIONS = ("emp", "dept", "preset", "changed", "emp_hired", "emp_pkey", "dept_id_seq", "nokey_not_there")

Text = list[tuple[str | None, ...]]

EXPECTED_ERRORS = {
    "SELECT 'add1'::pg_catalog.regproc::pg_catalog.oid": "42883",
    "SELECT 'v_emp'::pg_catalog.regclass::pg_catalog.oid": "42P01",
}
"""Queries about objects that the sample schema lacks, with their expected SQLSTATEs."""

DIFFERING_COMMANDS = frozenset(
    r"""\l|\l+|\dn|\dn+|\du|\du+|\dg|\df pg_catalog.lower|\da sum|\dC|\do =|\dL|\dA|\dt *.*|\dx|\dd|\dc|\dF|\dFd
    |\dconfig work_mem|\dt+|\d+|\di+""".replace("\n    ", "").split("|")
)
"""The psql backslash commands that are not compared with PostgreSQL.

Their output is expected to differ, because it includes sizes or built-in objects such as databases, schemas, roles and
functions.
"""


def test_recorded_psql_catalog_queries_fail_only_for_missing_objects(postgres_records) -> None:
    queries = catalog_queries(postgres_records)

    async def scenario() -> dict[str, str]:
        session = await make_session(*SAMPLE)
        ((oid,),) = await texts(session, "select 'emp'::regclass::oid")
        failed: dict[str, str] = {}
        for sql in queries:
            try:
                await session.execute(sql.replace("<OID>", str(oid)))
            except TxndbError as error:
                failed[sql] = error.code
        return failed

    assert asyncio.run(scenario()) == EXPECTED_ERRORS


@pytest.mark.quick
def test_pgbench_partition_query_reports_an_unpartitioned_table(postgres_records) -> None:
    queries = [
        q for q in captured_statements(postgres_records) if "pg_catalog." in q and q.startswith("select o.n")
    ]
    assert queries

    async def scenario() -> list[Text]:
        session = await make_session("create table pgbench_accounts(aid int primary key)")
        return [await texts(session, query) for query in queries]

    assert asyncio.run(scenario()) == [[("2", None, "0")]] * len(queries)


def _reference_rows(conn: psycopg.Connection, sql: str) -> tuple[list[str], Text]:
    cursor = conn.execute(sql.encode())
    return [column.name for column in cursor.description or ()], cursor.fetchall()


def _oids(rows: Text) -> dict[str, str]:
    return {str(name): str(oid) for name, oid in rows}


def _comparable(names: list[str], rows: Text) -> Text:
    """Return the rows sorted, and without the columns that hold oids."""
    columns = [number for number, name in enumerate(names) if name != "reltablespace" and "oid" not in name]
    return sorted((tuple(row[number] for number in columns) for row in rows), key=repr)


async def _txndb_results(queries: list[str]) -> tuple[dict[str, str], list[tuple[list[str], Text]]]:
    session = await make_session(*SAMPLE)
    oids = _oids(await texts(session, "select relname, oid from pg_class"))
    found = []
    for sql in queries:
        result = await session.execute(_with_oids(sql, oids))
        assert result.columns is not None
        found.append(([c.name for c in result.columns], as_texts(session, result)))
    return oids, found


def _with_oids(sql: str, oids: dict[str, str]) -> str:
    """Replace each `<OID:name>` in a query with that relation's oid."""
    for name in _RELATIONS:
        sql = sql.replace(f"<OID:{name}>", oids.get(name, "1"))
    return sql


def _compare(records: Records, record_name: str, queries: list[str]) -> None:
    relations_query = "select relname, oid from pg_class where relnamespace = 2200"

    def ask(url: str) -> list[Any]:
        with reference_database(url) as conn:
            for statement in SAMPLE:
                conn.execute(statement.encode())
            oids = _oids(_reference_rows(conn, relations_query)[1])
            results = [_reference_rows(conn, _with_oids(sql, oids)) for sql in queries]
        return [sorted(oids), *((names, _comparable(names, rows)) for names, rows in results)]

    relations, *theirs = records.answers(
        f"catalog/{record_name}", [relations_query, *queries], ask, setup=SAMPLE
    )
    oids, ours = asyncio.run(_txndb_results(queries))
    assert oids.keys() >= set(relations)
    differing: dict[str, tuple[Any, Any]] = {}
    for sql, (names, rows), (their_names, right) in zip(queries, ours, theirs, strict=True):
        assert names == their_names, sql
        left = _comparable(names, rows)
        if left != right:
            differing[sql] = ([r for r in left if r not in right], [r for r in right if r not in left])
    assert differing == {}


def test_psql_catalog_queries_match_postgres(postgres_records) -> None:
    """The catalog queries behind psql's backslash commands return the same rows as on PostgreSQL.

    A query that takes a relation's oid is run for several tables, two indexes, a sequence and a nonexistent relation.
    """
    queries: dict[str, None] = {}
    for command, recorded in psql_commands(postgres_records).items():
        for sql in recorded:
            if command in DIFFERING_COMMANDS or sql in EXPECTED_ERRORS or "pg_get_functiondef" in sql:
                continue
            for name in _RELATIONS if "<OID>" in sql else ("",):
                queries[sql.replace("<OID>", f"<OID:{name}>")] = None
    assert len(queries) > 150
    _compare(postgres_records, "psql", list(queries))


STANDARD = (
    "select * from information_schema.tables where table_schema = 'public'",
    "select * from information_schema.columns where table_schema = 'public'",
    "select * from information_schema.table_constraints where table_schema = 'public' and constraint_type <> 'CHECK'",
    "select count(*), table_name from information_schema.table_constraints where table_schema = 'public' group by 2",
    "select * from information_schema.key_column_usage where table_schema = 'public'",
    "select * from information_schema.constraint_column_usage where table_schema = 'public'",
    "select * from information_schema.sequences where sequence_schema = 'public'",
    "select * from information_schema.referential_constraints",
    "select check_clause from information_schema.check_constraints where constraint_schema = 'public'",
    "select * from pg_tables where schemaname = 'public'",
    "select * from pg_indexes where schemaname = 'public'",
    "select * from pg_sequences where schemaname = 'public'",
    "select * from pg_attrdef order by adnum limit 0",
    "select indisunique, indisprimary, indkey, indoption, indnatts, indclass, indcollation from pg_index i"
    " join pg_class c on c.oid = indrelid where relnamespace = 2200",
    "select conname, contype, conkey, pg_get_constraintdef(oid) from pg_constraint where connamespace = 2200",
    "select classid::regclass, refclassid::regclass, deptype, refobjsubid from pg_depend"
    " where objid in (select oid from pg_class where relnamespace = 2200 and relkind in ('i', 'S')"
    " union all select oid from pg_constraint where connamespace = 2200) and deptype <> 'n'",
    "select attname, atttypid, attlen, attnum, atttypmod, attnotnull, atthasdef, attbyval, attalign, attstorage,"
    " attcollation, atthasmissing, attndims from pg_attribute a join pg_class c on c.oid = attrelid"
    " where relname in ('emp', 'dept', 'Odd name', 'nokey', 'changed') and attnum > 0 and not attisdropped",
    "select relname, relkind, relnatts, relhasindex, relchecks, relpersistence, relreplident, relam from pg_class"
    " where relnamespace = 2200 and relkind <> 'S' and relname <> 'changed'",
    "select seqstart, seqincrement, seqmin, seqmax, seqtypid, seqcache, seqcycle from pg_sequence",
)


def test_information_schema_and_pg_catalog_match_postgres(postgres_records) -> None:
    _compare(postgres_records, "standard_views", list(STANDARD))


NESTED = (
    "select conname, array(select attname from unnest(c.conkey) with ordinality k(attnum, at) join pg_attribute a"
    " on a.attnum = k.attnum where a.attrelid = c.conrelid order by k.at)"
    " from pg_constraint c where connamespace = 2200",
    "select attname from (select indrelid, indkey, generate_subscripts(indkey, 1) i from pg_index"
    " where indrelid = '<OID:emp>' and not indisprimary) x join pg_attribute a on attrelid = indrelid"
    " and attnum = indkey[i] order by 1",
    "select relname, (select max(x) from (values (relnatts), (relchecks)) v(x)) from pg_class c"
    " where relnamespace = 2200 and relkind = 'r'",
    "select a, (select sum(q.n) from (select a + 1 as n) q) from (values (1), (2)) t(a)",
    "select a, (select x from (values (7), (8), (9)) v(x) order by x limit 1 offset a) from (values (1), (2)) t(a)",
    "select a, array(select a union all select a * 2 union all select z from (select a * 3 as z) q)"
    " from (values (1), (2)) t(a)",
    "select a, array(select n from generate_series(1, a) n cross join (values (1), (2)) v(x) order by n)"
    " from (values (1), (2)) t(a)",
    "select conname, array_agg(attname::text order by i) from (select conrelid, conname, unnest(conkey) as num,"
    " generate_subscripts(conkey, 1) as i from pg_constraint where connamespace = 2200) c"
    " join pg_attribute on attrelid = conrelid and attnum = num group by 1",
    "select relname, opt, key from (select indexrelid, unnest(indkey) as key, unnest(indoption) as opt from pg_index) i"
    " join pg_class on oid = indexrelid where relnamespace = 2200",
    "select relname, key, option, at from pg_index i join pg_class c on c.oid = indexrelid,"
    " unnest(i.indkey, i.indoption) with ordinality k(key, option, at) where relnamespace = 2200",
    "select unnest(array[1, 2, 3]) as a, generate_series(7, 8) as b, 'x' as c",
    "select a, exists (select 1 from generate_series(2, a) g) from (values (1), (2)) t(a)",
)
"""Queries in the style that schema introspection tools use: set-returning functions, and subqueries whose FROM clause
refers to columns of the outer query.
"""


def test_correlated_subqueries_match_postgres(postgres_records) -> None:
    _compare(postgres_records, "subqueries", list(NESTED))


@pytest.mark.quick
def test_pg_type_rows_of_builtin_types_match_postgres(postgres_records) -> None:
    query = (
        "select typname, typlen, typbyval, typtype, typcategory, typispreferred, typdelim, typelem, typarray, typalign,"
        " typstorage, typcollation, typinput, typoutput, typreceive, typsend, typmodin, typmodout, typsubscript"
        " from pg_type where typname = any('{%s}')"
    )

    async def scenario() -> Text:
        session = await make_session()
        # Exclude extension types.
        built_in = await texts(session, "select typname from pg_type where oid < 10000")
        names = ",".join(str(name) for (name,) in built_in)
        found = await texts(session, query % names)
        return [(names,), *found]

    names, *ours = asyncio.run(scenario())
    sql = query % names[0]

    def ask(url: str) -> list[Text]:
        with reference_database(url) as conn:
            return [sorted(_reference_rows(conn, sql)[1])]

    (theirs,) = postgres_records.answers("catalog/types", [sql], ask)
    assert sorted(ours) == sorted(theirs)
    assert len(ours) > 60
