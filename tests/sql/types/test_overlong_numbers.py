"""A number with more digits than Python converts (4,300) never causes an internal error, wherever it appears."""

from decimal import Decimal
from itertools import product

import pytest

import txndb
from tests.support.backup.databases import one as one
from tests.support.sql.harness import Database, outcome, rows, run_async

DIGITS = "9" * 5000
NUMBERS = {
    "overlong": DIGITS,
    "padded": "0" * 5000 + "1",
    "at the limit": "9" * 4300,
    "beyond a float": "9" * 400,
}
SCHEMA = """
    CREATE EXTENSION ltree; CREATE EXTENSION hstore; CREATE EXTENSION vector; CREATE EXTENSION cube;
    CREATE EXTENSION btree_gin; CREATE EXTENSION pgcrypto; CREATE ROLE r; CREATE SEQUENCE s;
    CREATE TABLE t (k int PRIMARY KEY, n numeric UNIQUE, j jsonb UNIQUE, a numeric[], r numrange, v vector(2));
    CREATE INDEX ON t USING gin (j); CREATE INDEX ON t USING gin (j jsonb_path_ops); CREATE INDEX ON t USING gin (a, n);
    CREATE INDEX ON t USING gist (r); CREATE INDEX ON t (n) USING HASH; CREATE INDEX i ON t (k);
    INSERT INTO t VALUES (1, 1, '[1]', '{1}', '[1,2]');
    CREATE TABLE h (n numeric) PARTITION BY HASH (n); CREATE TABLE l (n numeric) PARTITION BY RANGE (n);
    CREATE TABLE h0 PARTITION OF h FOR VALUES WITH (MODULUS 1, REMAINDER 0)"""

# In all templates, # stands for the number, and a NUL character for a real #.
STATEMENTS = """
    INSERT INTO t (k, n) VALUES (2, #), (3, -#); SELECT * FROM t WHERE n = #; ANALYZE t
    INSERT INTO t (k, j) VALUES (2, '{"a": [#, -#]}'); SELECT * FROM t WHERE j @> '{"a": [#]}'; ANALYZE t
    INSERT INTO t (k, a) VALUES (2, '{#}'); SELECT * FROM t WHERE a && '{#}'; ANALYZE t
    INSERT INTO t (k, r) VALUES (2, '[-#,#]'); SELECT * FROM t WHERE r @> #::numeric; ANALYZE t
    SELECT * FROM t WHERE j @@ '$[0] == #' OR j @? '$ ? (@ > -#)'
    SELECT * FROM t WHERE k = # OR k IN (#, 1) OR k = ANY ('{#}'::numeric[])
    SELECT jsonb_path_query('#', '$ * $ + 1'), jsonb_path_query('#', '-$.abs().floor()'), jsonb_pretty('[#]')
    SELECT * FROM jsonb_to_record('{"a": #}') r (a numeric), jsonb_array_elements_text('[#]')
    SELECT json_value('#', '$' RETURNING int), json_value('#', '$' RETURNING float8), json_scalar(#)
    SELECT to_tsvector('english', '[#]'::jsonb), jsonb_to_tsvector('[#]', '"all"'), hstore_to_jsonb_loose('a=>#')
    SELECT to_char(#, '9.9EEEE'), to_char(#, 'RN'), to_char(#, '999th'), to_number('#', '#')
    SELECT to_date('#', 'J'), to_date('#', 'FMDD'), to_timestamp('#', 'US')
    SELECT substring('aa' FROM 'a{#}?'), regexp_match('aa', '(a{1,#}?)(a*)')
    SELECT pg_get_expr('bound of #', 0)
    CREATE SEQUENCE u INCREMENT -#
    SELECT * FROM t WHERE k > # AND n < # ORDER BY k
    SELECT j, count(DISTINCT n), sum(n), avg(n), stddev(n) FROM (VALUES ('#'::jsonb, #)) v (j, n) GROUP BY j ORDER BY j
    INSERT INTO h VALUES (#)
    CREATE TABLE l1 PARTITION OF l FOR VALUES FROM (#) TO (MAXVALUE)
    CREATE TABLE h1 PARTITION OF h FOR VALUES WITH (MODULUS #, REMAINDER #)
    SELECT $#
    SELECT 1 ORDER BY #
    SELECT 1 GROUP BY #
    SELECT 1 LIMIT # OFFSET #
    SELECT 1 FETCH FIRST # ROWS ONLY
    SELECT 1 AS OF SYSTEM TIME #
    SELECT 1 AS OF SYSTEM TIME -#
    SELECT 1 AS OF SYSTEM TIME '-#s'
    SELECT 1e#, 1e-#
    SELECT 0x#, 0o#, #_#
    SELECT a[#], a[#:#] FROM t
    SELECT j['#'], j -> '#', j #> '{#}' FROM t
    UPDATE t SET j['#'] = '1'
    SELECT sum(k) OVER (ORDER BY k ROWS # PRECEDING) FROM t
    SELECT sum(k) OVER (ORDER BY n RANGE # PRECEDING) FROM t
    SELECT * FROM t TABLESAMPLE SYSTEM (#) REPEATABLE (#)
    SELECT 1::numeric(#)
    SELECT 1::numeric('#')
    SELECT 1::float(#)
    SELECT '{}'::int[#]
    SELECT interval '1' second(#)
    SELECT current_time(#)
    SELECT now() AT TIME ZONE '#'
    DECLARE c CURSOR FOR TABLE t; FETCH # FROM c
    DECLARE c CURSOR FOR TABLE t; MOVE ABSOLUTE -# IN c
    PREPARE p (int) AS SELECT $1; EXECUTE p (#)
    CREATE SEQUENCE u START #
    ALTER SEQUENCE s RESTART #
    ALTER SEQUENCE s CACHE # MINVALUE -#
    ALTER TABLE t ALTER k SET STATISTICS #
    ALTER INDEX i ALTER # SET STATISTICS 1
    ALTER TABLE t ALTER k SET (n_distinct = #)
    ALTER TABLE t SET (fillfactor = #)
    ALTER TABLE t SET (autovacuum_analyze_scale_factor = '#')
    ALTER TABLE t SPLIT AT VALUES (#)
    ALTER TABLE t CONFIGURE ZONE USING num_replicas = #
    CREATE INDEX ON t (k) USING HASH WITH (bucket_count = #)
    CREATE INDEX ON t USING ivfflat (v) WITH (lists = #)
    CREATE INDEX ON t ((n + #)) WHERE n < #
    CREATE TABLESPACE g WITH (bucket_count = #)
    CREATE VIEW w AS SELECT #, '#'::jsonb; TABLE w; SELECT pg_get_viewdef('w', '#')
    ALTER ROLE r CONNECTION LIMIT #
    CREATE ROLE q SYSID #
    CREATE ROLE q PASSWORD 'SCRAM-SHA-256$#:YQ==$YQ==:YQ=='
    ALTER DATABASE defaultdb CONNECTION LIMIT #
    ALTER DATABASE defaultdb CONNECTION LIMIT '#'
    COMMENT ON LARGE OBJECT # IS NULL
    GRANT SELECT ON LARGE OBJECT # TO r
    ALTER LARGE OBJECT # OWNER TO r
    CREATE FUNCTION f() RETURNS SETOF int COST # ROWS # LANGUAGE sql AS 'SELECT 1'
    CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger(#)
    DO $$ BEGIN PERFORM $#; END $$
    DO $$ DECLARE x ALIAS FOR $#; BEGIN END $$
    DO $$ BEGIN FOR i IN #..# LOOP EXIT; END LOOP; END $$
    DO $$ DECLARE a int[]; BEGIN FOREACH a SLICE # IN ARRAY '{1}'::int[] LOOP END LOOP; END $$
    COPY t FROM STDIN (ON_ERROR ignore, REJECT_LIMIT #)
    COPY t FROM STDIN (HEADER #)
    COPY t TO STDOUT (FREEZE #)
    EXPLAIN (ANALYZE #) SELECT 1
    EXPLAIN SELECT * FROM t WHERE n = # AND j = '#'
    SET TIME ZONE #
    SET TIME ZONE INTERVAL '#' HOUR
    SET TRANSACTION SNAPSHOT '#'
    SET CLUSTER SETTING node_dead_after = '#s'
    SET CLUSTER SETTING range_max_bytes = #
    CANCEL JOB #
    SHOW JOB #
    PAUSE SCHEDULE #
    VACUUM (PARALLEL #) t
    VACUUM (BUFFER_USAGE_LIMIT '#kB') t
"""
TEXTS = """
    #  -#  1.#  1e#  #.#.#.#  1.1.1.1/#  ::1/#  (#,#)  [#,#]  {#}  [#:#]={1}  #/#  #:#:#  #:#:  #-01-01  2020-#-#  J#
    00:00:00.#  00:00+#  #days  P#Y  PT1.#S  #-#  a:#  a<#>b  *{#}  a{#,#}  $[#]  $.**{#}  $.a.decimal(#)  $.time(#)
    UTC#  A1B,M#.1.1,J#  {#:1}/#  varchar(#)  f(numeric(#))  <a>&\0#;</a>  #=r/#
"""
SAMPLES = {"numeric": ["#", "-#"], "jsonb": ["#", "[#]"], "json": ["#", "[#]"], "text[]": ["{#}", "{-#}"]}
SAMPLES |= {
    "text": ["#", "a{#}", "%#$s", "\\#", "UTC#", "varchar(#)"],
    "numeric[]": ["{#}"],
    "numrange": ["[1,#]"],
}
SAMPLES |= {"jsonpath": ["$[#]", "$ + #", "$.bigint()", "$.double()", "$.integer()", "$.string()", "$[$]"]}
PLAIN = {"text": ["1", "YYYY", "9"], "jsonb": ["[1]"], "json": ["[1]"], "jsonpath": ["$"], "text[]": ["{1}"]}
PLAIN |= {"boolean": ["true"], "interval": ["1 day"], "bytea": ["a"], "xml": ["<a/>"], "numrange": ["[1,2]"]}
PLAIN |= {
    name: ["2020-01-01"] for name in ("date", "timestamp with time zone", "timestamp without time zone")
}
PLAIN |= {name: ["2"] for name in ("integer", "bigint", "smallint", "numeric", "double precision", "oid")}


async def statements(session):
    return STATEMENTS.replace("#>", "\0>").strip().splitlines()


async def inputs(session):
    types = await rows(
        session, "SELECT format_type(oid, NULL) FROM pg_type WHERE typtype IN ('b', 'r') AND typelem = 0"
    )
    names = [*(name for (name,) in types), "int[]", "name", "point", "int2vector", "oidvector"]
    return [f"SELECT '{text}'::{name}" for name in names for text in TEXTS.split()]


async def casts(session):
    query = """
        SELECT format_type(castsource, NULL), format_type(casttarget, NULL) FROM pg_cast
        WHERE castsource IN ('numeric'::regtype, 'jsonb'::regtype)"""
    pairs = [*await rows(session, query), ("numeric", "text"), ("jsonb", "text"), ("numeric[]", "vector")]
    return [f"SELECT '{SAMPLES[source][0]}'::{source}::{target}" for source, target in pairs]


async def settings(session):
    names = await rows(session, "SELECT name FROM pg_settings WHERE context IN ('user', 'superuser')")
    return [f"SET LOCAL {name} = {value}" for (name,) in names for value in ("#", "'#ms'", "'1e#'")]


async def calls(session):
    """Call each built-in function and operator with the number in each argument that can hold it."""
    signatures = await rows(
        session,
        """SELECT DISTINCT format('%I(%s)', proname, array_to_string(array_fill('%s'::text, ARRAY[pronargs]), ',')),
            string_to_array(oidvectortypes(proargtypes), ', ') FROM pg_proc WHERE proname !~ 'sleep|repeat|series'
        UNION SELECT '%s ' || replace(replace(oprname, '%', '%%'), '#', '~#') || ' %s',
            ARRAY[format_type(oprleft, NULL), format_type(oprright, NULL)] FROM pg_operator ORDER BY 1, 2""",
    )
    queries = []
    for template, declared in signatures:
        types = ["numeric" if name in ("anyelement", '"any"') else name for name in declared]
        for place, type_name in enumerate(types if all(name in PLAIN for name in types) else ()):
            others = max(len(PLAIN[name]) for name in types)
            for sample in SAMPLES.get(type_name, ()):
                for variant in range(others if sample == "#" else 1):
                    values = [PLAIN[name][variant % len(PLAIN[name])] for name in types]
                    if "jsonpath" in types:
                        values[0] = "#"
                    values[place] = sample
                    arguments = tuple(f"'{value}'::{name}" for value, name in zip(values, types, strict=True))
                    queries.append("SELECT " + template.replace("~#", "\0") % arguments)
    return queries


async def is_internal_error(session, sql):
    await session.execute("BEGIN")
    try:
        return (await outcome(session, sql)).error == "XX000"
    except (ValueError, ArithmeticError):
        return True
    finally:
        await session.execute("ROLLBACK")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("places", "number"),
    [
        *product([statements, casts, settings], NUMBERS),
        (inputs, "overlong"),
        (inputs, "padded"),
        (calls, "overlong"),
    ],
)
def test_an_overlong_number_causes_no_internal_error(places, number):
    async def run():
        session = await Database().session()
        assert (await outcome(session, SCHEMA)).message == ""
        return [
            template.strip()
            for template in await places(session)
            if await is_internal_error(session, template.replace("#", NUMBERS[number]).replace("\0", "#"))
        ]

    assert run_async(run()) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "type_name", ["int", "bigint", "float8", "oid", "money", "interval", "date", "int[]"]
)
def test_an_overlong_parameter_or_copied_value_is_a_data_error(one, type_name):
    one.execute(f"CREATE TABLE t (v {type_name})")
    text = f"{{{DIGITS}}}" if type_name.endswith("]") else DIGITS
    with pytest.raises(txndb.DataError):
        one.execute("INSERT INTO t VALUES (%s)", [text])
    with pytest.raises(txndb.DataError):
        one.copy_in("COPY t FROM STDIN", [text.encode()])


def test_the_driver_sends_and_returns_overlong_numbers(one):
    number = 10**5000 - 1
    assert one.execute("SELECT %s", [number]).fetchall() == [(Decimal(DIGITS),)]
    assert one.execute("SELECT %s::numeric[]", [[number]]).fetchall() == [([Decimal(DIGITS)],)]
    assert one.execute("SELECT %s::jsonb", [f"[{DIGITS}]"]).fetchall() == [([number],)]
