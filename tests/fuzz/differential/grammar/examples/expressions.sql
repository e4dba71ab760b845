-- Operators

SELECT id, a + b, a - 1, a * 2, a / 2, a % 2, a ^ 2 FROM t
SELECT id, (a + b) * (2), (s) FROM t
SELECT id, - a, + b, ~ a, NOT f, OPERATOR(pg_catalog.-) a FROM t
SELECT id, a = b, a <> 1, a < b, a <= 2, a > b, a >= 1 FROM t
SELECT id, s || 'x', r @> ARRAY[1], j -> 'x', p && p, s ~ 'a' FROM t
SELECT id FROM t WHERE a = 1
SELECT id FROM u WHERE a < 2 AND b >= 1
SELECT id, a > 1 AND f, a = 1 OR f FROM t
SELECT a OPERATOR(+) 1, a OPERATOR(*) b, a OPERATOR(/) 2, a OPERATOR(%) 2, a OPERATOR(^) 2 FROM u
SELECT id, a OPERATOR(pg_catalog.=) b, s OPERATOR(||) s FROM u
SELECT id, a BETWEEN 1 AND 2 FROM t
SELECT id FROM t WHERE a NOT BETWEEN 1 AND b
SELECT id, a BETWEEN SYMMETRIC 3 AND b, a NOT BETWEEN ASYMMETRIC 1 AND 2 FROM t
SELECT id, a IS DISTINCT FROM b FROM t
SELECT id FROM t WHERE a IS NOT DISTINCT FROM 1
SELECT id, s LIKE 'a%', s NOT LIKE 'a!%' ESCAPE '!', s ILIKE 'b', s NOT ILIKE v FROM t
SELECT id, s SIMILAR TO 'a(b|c)*', s NOT SIMILAR TO 'a#%' ESCAPE '#' FROM t
SELECT id, (d, d + 1) OVERLAPS (m, m) FROM t
SELECT id, m AT TIME ZONE 'Asia/Tokyo', m AT LOCAL FROM t
SELECT id, a IS NULL, s IS NOT NULL, a ISNULL, c NOTNULL FROM t
SELECT id, f IS TRUE, f IS NOT FALSE, f IS UNKNOWN FROM t
SELECT s IS NORMALIZED, s IS NOT NFC NORMALIZED, s IS NFD NORMALIZED, s IS NFKC NORMALIZED, s IS NFKD NORMALIZED FROM u
SELECT id, s COLLATE "C" < 'a' FROM t ORDER BY s COLLATE pg_catalog."C", id
SELECT id, a IN (1, 2, b) FROM t
SELECT id FROM u WHERE a NOT IN (0, 1)
SELECT id, a = ANY (r), b < ALL (ARRAY[2, 3]), s LIKE SOME (ARRAY['a%', 'B']) FROM t
SELECT id, (a, b) < (2, 2), ROW(a, s) = ROW(1, 'a'), ROW() FROM t

-- Subqueries

SELECT id, a IN (SELECT a FROM u) FROM t
SELECT id FROM t WHERE (a, b) NOT IN (SELECT a, b FROM u WHERE id < 3)
SELECT id, a > ALL (SELECT b FROM u WHERE u.id < t.id), a = ANY (SELECT id FROM w) FROM t
SELECT id FROM t WHERE EXISTS (SELECT 1 FROM u WHERE u.a = t.a)
SELECT id, (SELECT max(b) FROM u WHERE u.a = t.a) FROM t
SELECT id, ARRAY(SELECT id FROM u WHERE u.a <= t.a ORDER BY id) FROM t

-- Arrays, fields and constants

SELECT id, ARRAY[a, 1], ARRAY[[a, 1], [2, 3]], ARRAY[]::int[] FROM t
SELECT id, r[1], r[1:2], r[:a], r[2:], j['x'] FROM t
SELECT id, (c).x, (c).*, (SELECT c).y, (ARRAY[c])[1].x FROM t
SELECT (x).c.x, (y).TABLE, y.TABLE FROM t x, (SELECT 1 AS TABLE) y
SELECT CAST($28 AS pair), $28.x
SELECT 1, 1.5, 'a', B'101', TRUE, FALSE, NULL, $1::int
SELECT date '2024-02-29', numeric(4, 1) '1.25', DOUBLE PRECISION '1.5', TIMESTAMP(0) '2024-02-29 12:30:00.7'
SELECT INTERVAL '1 day', INTERVAL '1' YEAR, INTERVAL (1) '1.25 s', INTERVAL '1 2' DAY TO HOUR
SELECT INTERVAL '14' MONTH, INTERVAL '1.25' SECOND(1), INTERVAL '1:02.25' MINUTE TO SECOND(1)
SELECT id, CASE WHEN a > 1 THEN s WHEN f THEN 'f' ELSE 'other' END FROM t
SELECT id, CASE a WHEN 1 THEN b WHEN 2 THEN 0 END FROM t

-- Casts

SELECT id, a::text, CAST(n AS int), n::numeric(4, 1), a::pg_catalog.int8, n::pg_catalog.numeric(3, 1) FROM t
SELECT id, r::bigint[], r::text[3], CAST(r AS int ARRAY), CAST(r AS int ARRAY[2]) FROM t
SELECT id, s::CHARACTER VARYING(1), s::CHAR VARYING, B'101'::BIT VARYING(2), n::DOUBLE PRECISION FROM t
SELECT id, m::TIME(0), m::TIMESTAMP WITH TIME ZONE, d::TIMESTAMP(3) WITHOUT TIME ZONE FROM t
SELECT id, (m - d)::INTERVAL DAY, (m - d)::INTERVAL(0) FROM t

-- Functions

SELECT id, coalesce(a, b, 0), nullif(a, b), greatest(a, b), least(a, 1) FROM t
SELECT id, abs(a), pg_catalog.upper(s), length(s), pi() FROM t
SELECT id, concat(VARIADIC r), concat_ws(',', VARIADIC ARRAY[s, 'x']) FROM t
SELECT jsonb_agg(VARIADIC a ORDER BY id) FROM t
SELECT id, make_interval(days => a), make_date(2024, day := 1, month := 2) FROM t
SELECT id, EXTRACT(year FROM d), EXTRACT('hour' FROM m) FROM t
SELECT id, SUBSTRING(s, 2), SUBSTRING(s FROM 1 FOR a), SUBSTRING(s FOR 1 FROM 2) FROM t
SELECT id, SUBSTRING(s SIMILAR 'a#"%#"' ESCAPE '#'), COLLATION FOR (s) FROM t
SELECT id, POSITION('b' IN s), POSITION(a::text || 'a' IN s) FROM t
SELECT id, POSITION(B'1' IN ~ B'101'), POSITION(- a || '' IN + a || s) FROM t
SELECT id, OVERLAY(s PLACING 'xy' FROM 1 FOR a) FROM t
SELECT id, TRIM(s), TRIM(LEADING s, 'a'), TRIM(TRAILING FROM s), TRIM(BOTH 'a' FROM s) FROM t
SELECT CURRENT_USER, SESSION_USER, SYSTEM_USER, CURRENT_ROLE, USER, CURRENT_CATALOG, CURRENT_SCHEMA, CURRENT_SCHEMA()
SELECT CURRENT_DATE > d, CURRENT_TIMESTAMP(0) > m, LOCALTIMESTAMP(1) > m FROM t
SELECT CURRENT_TIME(0) IS NULL, LOCALTIME(2) IS NULL

-- XML

SELECT id, XMLPARSE(content s), XMLPARSE(document '<a/>' preserve whitespace) IS NOT document FROM u
SELECT XMLSERIALIZE(content '<a>b</a>' AS text), XMLSERIALIZE(document '<a><b/></a>' AS text NO indent)

-- SQL/JSON

SELECT id, s IS JSON, j IS NOT JSON VALUE, j IS JSON SCALAR, j IS JSON ARRAY FROM t
SELECT id, j IS JSON OBJECT WITH UNIQUE KEYS, j::text IS JSON WITHOUT UNIQUE FROM t
SELECT id, json_object('a' : a, 's' VALUE s ABSENT ON NULL WITH UNIQUE RETURNING jsonb) FROM t
SELECT id, json_array(a, j::text FORMAT JSON NULL ON NULL), json_array(RETURNING text FORMAT JSON) FROM t
SELECT json_array(a RETURNING bytea FORMAT JSON ENCODING utf8) FROM u
SELECT json_arrayagg(a ORDER BY id RETURNING jsonb), json_objectagg(id : s RETURNING jsonb) FROM u
SELECT json_array(SELECT 1), json_array(SELECT a FROM u ORDER BY id RETURNING jsonb)
SELECT json_array(WITH x AS (SELECT 1) TABLE x), json_array(WITH x AS (SELECT a FROM u) TABLE x ORDER BY a)
SELECT id, json_exists(j, '$.x ? (@ > $least)' PASSING a AS least, b AS TABLE FALSE ON ERROR) FROM t
SELECT id, json_exists(j, 'strict $.x' TRUE ON ERROR), json_exists(j, 'strict $.y' UNKNOWN ON ERROR) FROM t
SELECT id, json_value(j, '$.x' RETURNING int DEFAULT 0 ON EMPTY DEFAULT 1 ON ERROR) FROM t
SELECT id, json_value(j, '$.x' NULL ON EMPTY ERROR ON ERROR) FROM t
SELECT id, json_query(j, '$.z' EMPTY ON EMPTY) FROM t WHERE j IS NOT NULL
SELECT id, json_query(j, '$.y[*]' WITH CONDITIONAL ARRAY WRAPPER EMPTY ARRAY ON EMPTY) FROM t
SELECT id, json_query(j, '$.*' WITH UNCONDITIONAL WRAPPER), json_query(j, '$.x' WITHOUT WRAPPER KEEP QUOTES) FROM t
SELECT id, json_query(j, '$.x' RETURNING text OMIT QUOTES ON SCALAR string EMPTY OBJECT ON ERROR) FROM t
SELECT id, x.* FROM t, json_table(j, '$' AS whole COLUMNS (place FOR ORDINALITY, x text,
  y jsonb FORMAT JSON PATH '$.y' WITH WRAPPER, z boolean EXISTS PATH '$.y')) x
SELECT id, x.* FROM t, json_table(j, '$' COLUMNS (x int DEFAULT 0 ON ERROR,
  NESTED PATH '$.y[*]' AS items COLUMNS (y int PATH '$'))) x
