"""Keeps queries of the system tables from growing faster than their results, by counting calls at two sizes."""

from itertools import count

import pytest

from tests.support.calls import count_calls
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

SMALL, LARGE = 3, 15
TENANT = """
CREATE SCHEMA {s}; SET search_path = {s}; CREATE ROLE {s} LOGIN; CREATE TYPE e AS ENUM ('a');
CREATE TABLE {s}t (id serial PRIMARY KEY, a e DEFAULT 'a', b int REFERENCES {s}t CHECK (b > 0)) PARTITION BY LIST (id);
CREATE TABLE p PARTITION OF {s}t DEFAULT; CREATE VIEW v AS SELECT id FROM p; CREATE STATISTICS x ON a, b FROM p;
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'; COMMENT ON TABLE p IS 'text';
CREATE TRIGGER g AFTER INSERT ON p EXECUTE FUNCTION f(); ALTER TABLE p DISABLE TRIGGER ALL; RESET search_path
"""
OF_RELATION = """c.oid::regclass::text, reltype::regtype::text, format_type(reltype, NULL), pg_table_is_visible(c.oid),
pg_type_is_visible(reltype), obj_description(c.oid, 'pg_class'), col_description(c.oid, 1), pg_get_indexdef(c.oid),
pg_get_viewdef(c.oid), pg_get_partkeydef(c.oid), pg_get_expr(relpartbound, c.oid), pg_partition_root(c.oid),
pg_relation_is_publishable(c.oid), has_column_privilege(c.oid, 1::int2, 'SELECT'), pg_get_userbyid(relowner),
pg_describe_object(c.tableoid, c.oid, 0), pg_identify_object(c.tableoid, c.oid, 0), pg_index_has_property(c.oid, 'x')"""
IN_SCHEMA = [
    f"SELECT {OF_RELATION} FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname {{}}",
    """SELECT pg_get_constraintdef(c.oid), obj_description(c.oid), pg_describe_object(c.tableoid, c.oid, 0),
    (SELECT count(*) FROM pg_depend WHERE objid = c.oid), (SELECT relname FROM pg_class WHERE oid = confrelid)
    FROM pg_constraint c JOIN pg_namespace n ON n.oid = connamespace WHERE nspname {}""",
    """SELECT pg_get_expr(adbin, adrelid), typname FROM pg_namespace n JOIN pg_class c ON relnamespace = n.oid
    JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
    LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE nspname {}""",
    """SELECT pg_get_triggerdef(t.oid), pg_get_statisticsobjdef(x.oid), pg_get_functiondef(tgfoid), tgfoid::regproc
    FROM pg_namespace n JOIN pg_class c ON relnamespace = n.oid JOIN pg_trigger t ON tgrelid = c.oid
    JOIN pg_statistic_ext x ON stxrelid = c.oid WHERE nspname {}""",
    "SELECT * FROM information_schema.columns WHERE table_schema {}",
    """SELECT * FROM information_schema.table_constraints
    JOIN information_schema.key_column_usage USING (constraint_schema, constraint_name) WHERE constraint_schema {}""",
    "SELECT * FROM pg_stat_user_tables WHERE schemaname {}",
    "SELECT * FROM pg_sequences WHERE schemaname {}",
    "SELECT * FROM pg_user WHERE usename {}",
]
OF_ONE_TENANT = [
    *(query.format("= 's1'") for query in IN_SCHEMA),
    "SELECT * FROM pg_class WHERE relname ~ '^(s1t)$' COLLATE pg_catalog.default",
    "SELECT relname FROM pg_class WHERE relkind = 'r' AND pg_table_is_visible(oid)",
    "SELECT * FROM pg_class WHERE relname::text = ANY (ARRAY['s1t'::varchar])",
    "SELECT * FROM pg_attribute WHERE attrelid = 's1.p'::regclass::int",
    "SELECT * FROM pg_attribute WHERE attrelid = 's1.p'::regclass::bigint",
    "SELECT * FROM pg_attribute WHERE attrelid::regclass = 's1.p'::regclass",
    "SELECT * FROM pg_index WHERE indrelid IN (SELECT oid FROM pg_class WHERE relname = 's1t')",
]
OF_ALL_TENANTS = [query.format("~ '^s[0-9]'") for query in IN_SCHEMA]


def test_query_after_ddl_costs_calls_only_for_the_tenants_that_it_is_about():
    with SimulatedCluster(1, error_bound_us=0, compatibility="postgres18") as world:
        run = world.connect(autocommit=True).execute
        run("CREATE SCHEMA other")
        others = count()

        def calls_after_ddl(query):
            run(f"CREATE SEQUENCE other.q{next(others)}")
            return count_calls(lambda: run(query))

        def fewest_calls(query):
            assert run(query).fetchall(), query
            return min(calls_after_ddl(query) for _ in range(2))  # Background work may coincide with one run.

        counts = []
        for numbers in (range(SMALL), range(SMALL, LARGE)):
            run(";".join(TENANT.format(s=f"s{number}") for number in numbers))
            counts.append({query: fewest_calls(query) for query in OF_ONE_TENANT + OF_ALL_TENANTS})
    small, large = counts
    growth_max = dict.fromkeys(OF_ONE_TENANT, 1.1) | dict.fromkeys(OF_ALL_TENANTS, LARGE / SMALL)
    assert not [query for query, factor in growth_max.items() if large[query] > factor * small[query]]
