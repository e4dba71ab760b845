"""What DROP … CASCADE took with a table comes back with it, or else a warning gives its statement."""

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one

pytestmark = pytest.mark.slow

SHOP = """
    CREATE ROLE clerk; CREATE ROLE guest; CREATE SCHEMA sales;
    CREATE TABLE orders (id serial PRIMARY KEY, total int) {layout};
    CREATE TABLE sales.lines (
        order_id int CONSTRAINT of_order REFERENCES orders ON DELETE CASCADE DEFERRABLE, item text,
        ticket int DEFAULT nextval('orders_id_seq')
    ) PARTITION BY LIST (item);
    CREATE TABLE sales.all_lines PARTITION OF sales.lines DEFAULT;
    COMMENT ON CONSTRAINT of_order ON sales.lines IS 'a key';
    INSERT INTO orders (total) SELECT generate_series(1, 3000); INSERT INTO sales.lines VALUES (1, 'pen')"""
DEPENDENTS = """
    CREATE VIEW early AS SELECT 1 AS id;
    CREATE VIEW sold (id, what) WITH (security_barrier)
        AS SELECT id, item FROM orders JOIN sales.lines ON id = order_id;
    CREATE OR REPLACE VIEW early AS SELECT id FROM sold;
    CREATE VIEW big AS SELECT * FROM orders WHERE total > 5 WITH CHECK OPTION; ALTER VIEW big ALTER total SET DEFAULT 9;
    ALTER VIEW big OWNER TO clerk; GRANT SELECT ON big TO guest; GRANT SELECT (id) ON sold TO guest;
    COMMENT ON VIEW big IS 'a view'; COMMENT ON COLUMN big.id IS 'a column';
    CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE TRIGGER ignored INSTEAD OF INSERT ON sold FOR EACH ROW EXECUTE FUNCTION nothing();
    CREATE FUNCTION revenue() RETURNS bigint STABLE RETURN (SELECT sum(total) FROM orders);
    REVOKE EXECUTE ON FUNCTION revenue FROM PUBLIC;
    CREATE MATERIALIZED VIEW summary AS SELECT revenue(), count(*) FROM orders; CREATE UNIQUE INDEX ON summary (count);
    CREATE POLICY known ON sales.lines AS RESTRICTIVE TO guest USING (order_id IN (SELECT id FROM orders));
    ALTER TABLE sales.lines ADD CHECK (revenue() > 0)"""
DEFINITIONS = """
    SELECT concat_ws(' ', oid::regclass, relowner::regrole, relacl, reloptions, obj_description(oid),
        pg_get_viewdef(oid)) FROM pg_class WHERE relnamespace::regnamespace::text IN ('public', 'sales')
    UNION ALL SELECT concat(conrelid::regclass, conname, pg_get_constraintdef(oid),
        obj_description(oid, 'pg_constraint')) FROM pg_constraint
    UNION ALL SELECT concat(attrelid::regclass, attacl, col_description(attrelid, attnum)) FROM pg_attribute
        WHERE attrelid IN ('big'::regclass, 'sold'::regclass)
    UNION ALL SELECT concat(adrelid::regclass, pg_get_expr(adbin, adrelid)) FROM pg_attrdef
    UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
    UNION ALL SELECT concat(pg_get_functiondef(oid), proacl) FROM pg_proc WHERE proname = 'revenue'
    UNION ALL SELECT pg_policies::text FROM pg_policies ORDER BY 1"""
PARTITIONED = "PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF orders DEFAULT"


def restore(conn, sql):
    """Run a RESTORE, and return its warnings."""
    conn.execute(sql)
    return [notice.removeprefix("WARNING:  ") for notice in conn.notices if notice.startswith("WARNING")]


def statements_in(warning):
    return warning.partition("run:\n")[2]


@pytest.mark.parametrize(
    "layout", ["", "TABLESPACE g", PARTITIONED], ids=["plain", "colocated", "partitioned"]
)
def test_dependents_come_back_as_they_were(one, layout):
    one.execute("CREATE TABLESPACE g WITH (bucket_count = 2)")
    one.execute(f"{SHOP.format(layout=layout)}; {DEPENDENTS}")
    definitions = rows(one, DEFINITIONS)
    then = now(one)
    one.execute("DROP TABLE orders CASCADE")
    assert restore(one, f"RESTORE TABLE orders {then}") == []
    assert rows(one, DEFINITIONS) == definitions
    assert rows(one, "SELECT * FROM summary, early") == [(4501500, 3000, 1)]
    one.execute("DELETE FROM orders WHERE id = 1")
    assert rows(one, "TABLE sales.lines") == []
    assert rows(one, "INSPECT DATABASE") == []


def test_dependents_follow_the_objects_that_were_renamed_since(one):
    one.execute(f"{SHOP.format(layout='')}; {DEPENDENTS}")
    then = now(one)
    one.execute("DROP TABLE orders CASCADE")
    one.execute(
        "ALTER SCHEMA sales RENAME TO shop; ALTER TABLE shop.lines RENAME TO items; ALTER ROLE clerk RENAME TO boss;"
        "ALTER TABLE shop.items RENAME order_id TO bill; CREATE SCHEMA sales; CREATE TABLE sales.lines (order_id int)"
    )
    assert restore(one, f"RESTORE TABLE orders {then}") == []
    assert rows(one, "TABLE sold") == [(1, "pen")]
    assert rows(one, "SELECT viewowner FROM pg_views WHERE viewname = 'big'") == [("boss",)]
    assert code(one, "INSERT INTO shop.items VALUES (0)") == "23503"


def test_only_what_the_drop_took_comes_back(one):
    one.execute(SHOP.format(layout="") + "; CREATE VIEW unwanted AS TABLE orders")
    then = now(one)
    one.execute("DROP VIEW unwanted; CREATE VIEW later AS TABLE orders")
    one.execute("ALTER TABLE orders ADD note text; CREATE VIEW notes AS SELECT note FROM orders")
    one.execute("DROP TABLE orders CASCADE")
    [warning] = restore(one, f"RESTORE TABLE orders {then}")
    assert warning.startswith("view public.notes is not restored")
    assert rows(one, "SELECT viewname FROM pg_views WHERE schemaname = 'public'") == [("later",)]


def test_a_foreign_key_that_rows_violate_gets_a_warning_with_its_statement(one):
    one.execute(SHOP.format(layout="") + "; CREATE VIEW v AS TABLE orders")
    then = now(one)
    one.execute("DROP TABLE orders CASCADE; INSERT INTO sales.lines VALUES (0)")
    [warning] = restore(one, f"RESTORE TABLE orders {then}")
    assert warning.startswith("constraint of_order on table sales.lines is not restored: insert or update")
    assert rows(one, "SELECT count(*) FROM v") == [(3000,)]
    assert rows(one, "SELECT conname FROM pg_constraint WHERE contype = 'f'") == []
    one.execute(f"DELETE FROM sales.lines WHERE order_id = 0; {statements_in(warning)}")
    assert code(one, "INSERT INTO sales.lines VALUES (0)") == "23503"


def test_a_copy_gets_the_statements_of_all_dependents(one):
    one.execute(f"{SHOP.format(layout='')}; {DEPENDENTS}")
    one.execute(
        "CREATE PUBLICATION p FOR TABLE orders (id) WHERE (id > 1); CREATE DOMAIN checked AS orders NOT NULL;"
        "CREATE TABLE archive (whole orders[])"
    )
    then = now(one)
    one.execute("DROP TABLE orders CASCADE")
    warnings = restore(one, f"RESTORE TABLE orders {then} WITH new_table_name = 'saved'")
    assert code(one, "TABLE big") == "42P01"
    for warning in warnings:
        one.execute(statements_in(warning))
    assert rows(one, "SELECT * FROM summary, early") == [(4501500, 3000, 1)]
    assert rows(one, "SELECT tablename, rowfilter FROM pg_publication_tables") == [("saved", "(id > 1)")]
    assert rows(one, "SELECT whole FROM archive") == []


@pytest.mark.quick
def test_tables_that_were_dropped_together_come_back_one_by_one(one):
    one.execute(
        "CREATE TABLE a AS SELECT 1 AS x; CREATE TABLE b AS SELECT 2 AS y; CREATE VIEW v AS SELECT * FROM a, b"
    )
    then = now(one)
    one.execute("DROP TABLE a, b CASCADE")
    assert len(restore(one, f"RESTORE TABLE a {then}")) == 1
    assert restore(one, f"RESTORE TABLE b {then}") == []
    assert rows(one, "TABLE v") == [(1, 2)]


def test_a_dropped_partition_is_attached_again_if_its_place_is_free(one):
    one.execute(SHOP.format(layout=PARTITIONED))
    then = now(one)
    one.execute("DROP TABLE rest CASCADE")
    assert restore(one, f"RESTORE TABLE rest {then}") == []
    assert rows(one, "SELECT count(*) FROM orders") == [(3000,)]
    assert code(one, "INSERT INTO sales.lines VALUES (0)") == "23503"
    one.execute("DROP TABLE rest CASCADE; CREATE TABLE newer PARTITION OF orders DEFAULT")
    attach, _ = restore(one, f"RESTORE TABLE rest {then}")
    assert statements_in(attach) == "ALTER TABLE public.orders ATTACH PARTITION public.rest DEFAULT;"


def test_a_role_does_not_bring_back_the_objects_of_others(one):
    one.execute(SHOP.format(layout="") + "; CREATE VIEW v AS TABLE orders; ALTER TABLE orders OWNER TO clerk")
    one.execute("GRANT CREATE ON SCHEMA public TO clerk; GRANT USAGE ON SCHEMA sales TO clerk")
    then = now(one)
    one.execute("SET ROLE clerk; DROP TABLE orders CASCADE")
    warnings = restore(one, f"RESTORE TABLE orders {then}")
    assert warnings and all("must be owner" in warning for warning in warnings)
    assert code(one, "TABLE v") == "42P01"


@pytest.mark.quick
def test_a_view_does_not_come_back_over_another_roles_function(one):
    one.execute("CREATE ROLE r; CREATE TABLE t (k int); CREATE FUNCTION f() RETURNS int RETURN 1")
    one.execute("CREATE VIEW v AS SELECT f() FROM t")
    then = now(one)
    one.execute("DROP TABLE t CASCADE")
    one.execute("DROP FUNCTION f; CREATE FUNCTION f() RETURNS int RETURN 2; ALTER FUNCTION f OWNER TO r")
    [warning] = restore(one, f"RESTORE TABLE t {then}")
    assert "has another owner" in warning
