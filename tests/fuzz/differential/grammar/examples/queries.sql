-- Select lists, set operations and the clauses that follow a query

SELECT a, b AS total, s label, id AS TABLE FROM t
SELECT * FROM u WHERE a > 0
SELECT u.*, drawn.u.a FROM drawn.u
SELECT ALL a, s FROM t WHERE b = 1 OR s = 'a'
SELECT DISTINCT a, b FROM t
SELECT DISTINCT a FROM t ORDER BY a DESC
SELECT DISTINCT ON (a) a, id FROM t ORDER BY a, id
SELECT DISTINCT ON (a, b) a, b, s FROM u ORDER BY a, b, s DESC
SELECT 1, 'a'
SELECT FROM u
SELECT id, a INTO made FROM u
SELECT id, a INTO TEMP TABLE made FROM u WHERE b > 1
VALUES (1, 'a'), (2, 'b')
TABLE u
((SELECT a FROM u))
(SELECT id, a FROM t ORDER BY id) LIMIT 4
(SELECT id, a FROM t ORDER BY id LIMIT 4) UNION ALL SELECT id, a FROM u ORDER BY a, id
SELECT a, s FROM t UNION SELECT a, s FROM u
SELECT a FROM t UNION ALL SELECT b FROM u EXCEPT DISTINCT (SELECT 1) ORDER BY 1
SELECT a FROM t EXCEPT ALL SELECT a FROM u INTERSECT SELECT a FROM w
SELECT a FROM t INTERSECT ALL (SELECT a FROM u) INTERSECT VALUES (1), (2)
SELECT id, a FROM t ORDER BY a ASC NULLS FIRST, id DESC
SELECT id, s FROM t ORDER BY s DESC NULLS LAST, id USING >
SELECT id, a FROM t ORDER BY id LIMIT 3
SELECT id, a FROM t ORDER BY a, id LIMIT 2 OFFSET 1
SELECT id FROM t ORDER BY id LIMIT ALL OFFSET 2 ROWS
SELECT id, b FROM t ORDER BY id OFFSET 1 ROW FETCH NEXT ROW ONLY
SELECT id, b FROM t ORDER BY id FETCH FIRST $1 ROWS ONLY
SELECT id, b FROM t ORDER BY id FETCH FIRST (1 + 1) ROWS ONLY
SELECT id FROM t ORDER BY id FETCH FIRST +2 ROWS ONLY
SELECT id FROM t ORDER BY id FETCH FIRST -0.0 ROWS ONLY
SELECT a FROM t ORDER BY a FETCH FIRST 2 ROWS WITH TIES
SELECT id, a FROM t WHERE a > 0 FOR UPDATE
SELECT id FROM u ORDER BY id LIMIT 2 FOR NO KEY UPDATE SKIP LOCKED
SELECT t.id, u.id FROM t JOIN u ON u.id = t.a FOR SHARE OF t NOWAIT FOR KEY SHARE OF u

-- Common table expressions

WITH x AS (SELECT id, a, b, s FROM t) SELECT a, s FROM x
WITH x (a, b) AS MATERIALIZED (SELECT a, b FROM u), y AS NOT MATERIALIZED (SELECT a FROM x)
  SELECT x.a, b FROM x, y WHERE x.a = y.a ORDER BY 1, 2
WITH RECURSIVE x (a) AS (SELECT 1 UNION ALL SELECT id FROM u JOIN x ON id = x.a + 1) SELECT a FROM x
WITH RECURSIVE x (id, a) AS (SELECT id, a FROM u UNION SELECT u.id, u.a FROM u JOIN x ON u.id = x.a) TABLE x
WITH RECURSIVE x (id, a) AS (SELECT id, a FROM u UNION ALL SELECT u.id, u.a FROM u JOIN x ON u.id = x.id + 2)
  SEARCH depth FIRST BY id, a SET place SELECT * FROM x
WITH RECURSIVE x (id, a) AS (SELECT id, a FROM u UNION ALL SELECT u.id, u.a FROM u JOIN x ON u.id = x.id + 2)
  SEARCH breadth FIRST BY id SET place SELECT * FROM x
WITH RECURSIVE x (id, a) AS (SELECT id, a FROM u UNION ALL SELECT u.id, u.a FROM u JOIN x ON u.id = x.a)
  CYCLE id SET seen USING trail SELECT * FROM x
WITH RECURSIVE x (id, a) AS (SELECT id, a FROM u UNION ALL SELECT u.id, u.a FROM u JOIN x ON u.id = x.a)
  CYCLE id, a SET seen TO 'y' DEFAULT text 'n' USING trail SELECT * FROM x

-- Grouping

SELECT a, count(*), sum(b) FROM t GROUP BY a
SELECT a, s, max(id) FROM t GROUP BY ALL a, s HAVING count(*) > 0 ORDER BY a, s
SELECT a + 1 AS b, min(s) FROM u GROUP BY a + 1 HAVING a + 1 > 1
SELECT id, s, count(*) FROM u GROUP BY id
SELECT a, b, count(*) FROM t GROUP BY ROLLUP (a, b)
SELECT a, b, count(*) FROM u GROUP BY CUBE (a, b)
SELECT a, s, sum(id), grouping(a, s) FROM u GROUP BY CUBE (a, s)
SELECT a, b, count(*) FROM t GROUP BY GROUPING SETS ((a, b), a, ())
SELECT a, b, count(*) FROM t GROUP BY DISTINCT a, ROLLUP (a, b)
SELECT count(DISTINCT a), sum(ALL b), avg(n), bool_or(f), count(*) FILTER (WHERE a > 1) FROM t
SELECT string_agg(s, ',' ORDER BY id), array_agg(DISTINCT a ORDER BY a), array_agg(ALL b ORDER BY id DESC) FROM t
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY a), rank(2) WITHIN GROUP (ORDER BY a DESC) FROM t
SELECT b, mode() WITHIN GROUP (ORDER BY s) FILTER (WHERE id > 1) FROM t GROUP BY b

-- Windows

SELECT id, sum(a) OVER (), count(*) OVER (PARTITION BY b) FROM t
SELECT id, rank() OVER (PARTITION BY b ORDER BY a), row_number() OVER (ORDER BY id) FROM t
SELECT id, lag(a, 1, 0) OVER x, ntile(2) OVER x, nth_value(s, 2) OVER x FROM t WINDOW x AS (ORDER BY id)
SELECT id, sum(a) OVER (x ORDER BY id ROWS 1 PRECEDING) FROM t WINDOW x AS (PARTITION BY b)
SELECT id, sum(b) OVER (ORDER BY a RANGE BETWEEN 1 PRECEDING AND 1 FOLLOWING EXCLUDE CURRENT ROW) FROM t
SELECT id, count(s) OVER (ORDER BY a GROUPS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING EXCLUDE GROUP) FROM t
SELECT id, max(id) FILTER (WHERE f) OVER (ORDER BY b RANGE UNBOUNDED PRECEDING EXCLUDE TIES) FROM t
SELECT id, first_value(a) OVER (ORDER BY id ROWS BETWEEN 1 FOLLOWING AND 2 FOLLOWING EXCLUDE NO OTHERS) FROM t
SELECT a, sum(count(*)) OVER (ORDER BY a) FROM t GROUP BY a

-- FROM

SELECT x.id, y.a FROM u AS x, w y WHERE x.a = y.a
SELECT * FROM u AS x (a, id), w y (n) WHERE x.a = 1
SELECT id, a FROM h * UNION ALL SELECT id, a FROM ONLY h UNION ALL SELECT id, a FROM ONLY (h)
SELECT id, a, s FROM q WHERE id >= 2
SELECT id FROM t TABLESAMPLE bernoulli (100)
SELECT x.id FROM u x TABLESAMPLE system (100) REPEATABLE (1)
SELECT u.id, w.id FROM u CROSS JOIN w
SELECT t.id, u.id FROM t INNER JOIN u ON t.a = u.a AND u.b > 1
SELECT t.id, u.s FROM t LEFT OUTER JOIN u ON t.a = u.id WHERE t.b > 1
SELECT a, u.id, w.id FROM u FULL JOIN w USING (a)
SELECT x.a, b, u.id FROM u RIGHT JOIN w USING (a, b) AS x
SELECT * FROM u NATURAL LEFT JOIN q
SELECT x.a, x.b FROM ((u JOIN w USING (a, b))) AS x
SELECT t.id, u.id, w.id FROM t LEFT JOIN (u JOIN w ON u.a = w.a) ON t.a = u.id
SELECT x.a, s FROM (SELECT a, s FROM t WHERE b > 1) x WHERE a < 3
SELECT * FROM (VALUES (1, 'a'), (2, NULL)) AS x (a, s)
SELECT u.id, x.* FROM u, LATERAL (SELECT count(*), max(t.b) FROM t WHERE t.a = u.a) x
SELECT u.id, x.id FROM u LEFT JOIN LATERAL (SELECT id FROM t WHERE t.a = u.a ORDER BY id LIMIT 1) x ON TRUE
SELECT * FROM generate_series(1, 3)
SELECT id, x.* FROM t, LATERAL unnest(r) WITH ORDINALITY AS x (a, b)
SELECT * FROM CURRENT_USER
SELECT * FROM rows FROM (generate_series(1, 2), unnest(ARRAY['a', 'b', 'c'])) WITH ORDINALITY x
SELECT id, x.* FROM u, LATERAL rows FROM (jsonb_to_record('{"x": 1}') AS (x int, y text)) x
SELECT * FROM jsonb_to_record('{"a": 1}') AS (a int, s text)
SELECT * FROM jsonb_to_recordset('[{"a": 1}, {"s": "a"}]') AS x (a int, s text)
SELECT id, x.a FROM u, LATERAL jsonb_to_record(to_jsonb(u)) x (a int)
SELECT id, generate_series(1, a) FROM u
