"""Random DDL that reaches every kind of row in the system tables."""

import random

SETUP = """
CREATE ROLE r0; CREATE ROLE r1; CREATE ROLE r2; CREATE SCHEMA s0; CREATE SCHEMA s1;
GRANT USAGE ON SCHEMA s0, s1 TO PUBLIC;
CREATE TYPE s0.e0 AS ENUM ('a', 'b'); CREATE TYPE s1.pair AS (x int, y s0.e0[]);
CREATE TYPE s1.span AS RANGE (subtype = int);
CREATE DOMAIN s0.d0 AS s0.e0 NOT NULL DEFAULT 'a' CHECK (VALUE <> 'b'); CREATE COLLATION s0.k0 FROM "C";
CREATE FUNCTION s0.f0(x int DEFAULT 1, y s0.e0 DEFAULT 'a') RETURNS int IMMUTABLE RETURN x + 1;
CREATE FUNCTION s1.fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE AGGREGATE s1.total(int) (sfunc = int4pl, stype = int);
CREATE TABLE s0.t0 (id serial PRIMARY KEY, a int CHECK (s0.f0(a) > 0), b s0.d0, c s0.e0 DEFAULT 'b',
    d text COLLATE s0.k0);
CREATE TABLE s1.t0 (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a int REFERENCES s0.t0,
    b int GENERATED ALWAYS AS (a) STORED);
CREATE TABLE t1 (id int PRIMARY KEY, a int NOT NULL,
    b timestamptz DEFAULT '2020-01-01 00:00+00') PARTITION BY LIST (id);
CREATE TABLE s1.t1 PARTITION OF t1 FOR VALUES IN (100); CREATE TABLE s1.t2 (a int) PARTITION BY RANGE (s0.f0(a));
CREATE VIEW s0.v0 AS SELECT t0.id, s0.f0(t1.a) FROM s0.t0, t1; CREATE MATERIALIZED VIEW s1.m AS SELECT id FROM s0.t0;
CREATE FUNCTION s1.f1() RETURNS bigint BEGIN ATOMIC SELECT max(a) + nextval('s0.t0_id_seq') + s0.f0() FROM s0.t0; END;
CREATE TRIGGER g BEFORE UPDATE OF a ON s0.t0 FOR EACH ROW WHEN (s0.f0(NEW.a) > 1) EXECUTE FUNCTION s1.fire();
CREATE POLICY y ON s0.t0 TO r0 USING (s0.f0(a) > 0); CREATE STATISTICS s0.x ON id, a FROM s0.t0;
CREATE PUBLICATION b FOR TABLE s0.t0 WHERE (id > 1), TABLES IN SCHEMA s1;
CREATE INDEX i0 ON s0.t0 (s0.f0(a)) WHERE id > 1;
COMMENT ON CONSTRAINT t0_pkey ON s0.t0 IS 'key'; COMMENT ON TYPE s0.e0 IS 'type'; COMMENT ON SCHEMA s1 IS 'schema';
GRANT SELECT (a) ON s0.t0 TO r0; GRANT USAGE ON SEQUENCE s0.t0_id_seq TO r1; ALTER TABLE s1.t0 OWNER TO r1;
ANALYZE s0.t0
"""

_TEMPLATES = """
CREATE TABLE {s}.{t} (id serial PRIMARY KEY, a int REFERENCES {s2}.{t2}, b text DEFAULT 'x')
CREATE TABLE {s}.{t} PARTITION OF public.t1 FOR VALUES IN ({n})
CREATE TABLE {s}.{t} (c int) INHERITS ({s2}.{t2})
CREATE TEMP TABLE {t} (id int PRIMARY KEY, a int)
ALTER TABLE public.t1 DETACH PARTITION {s}.{t}
ALTER TABLE {s}.{t} RENAME TO {t2}
ALTER TABLE {s}.{t} SET SCHEMA {s2}
ALTER TABLE {s}.{t} RENAME id TO id{n}
ALTER TABLE {s}.{t} ADD c{n} s0.e0 DEFAULT 'a' NOT NULL
ALTER TABLE {s}.{t} DROP b CASCADE
ALTER TABLE {s}.{t} ADD FOREIGN KEY (a) REFERENCES {s2}.{t2}
ALTER TABLE {s}.{t} OWNER TO {r}
ALTER TABLE {s}.{t} DISABLE TRIGGER ALL
ALTER INDEX {s}.{t}_pkey RENAME TO i{n}
CREATE INDEX ON {s}.{t} (a)
CREATE VIEW {s}.v{n} AS SELECT * FROM {s2}.{t}
DROP TABLE {s}.{t} CASCADE
COMMENT ON TABLE {s}.{t} IS 'table {n}'
COMMENT ON COLUMN {s}.{t}.a IS 'column {n}'
COMMENT ON SCHEMA {s} IS 'schema {n}'
COMMENT ON EXTENSION plpgsql IS 'extension {n}'
ALTER SCHEMA {s} RENAME TO s{n}
CREATE SCHEMA s{n} AUTHORIZATION {r}
ALTER TYPE {s}.e0 RENAME TO e1
ALTER TYPE {s}.e0 SET SCHEMA {s2}
ALTER TYPE {s}.e0 RENAME VALUE 'a' TO 'a{n}'
ALTER DOMAIN {s}.d0 DROP NOT NULL
ALTER DOMAIN {s}.d0 OWNER TO {r}
ALTER COLLATION {s}.k0 RENAME TO k{n}
ALTER FUNCTION {s}.f0 SET SCHEMA {s2}
ALTER SEQUENCE {s}.{t}_id_seq RENAME TO q{n}
ALTER SEQUENCE {s}.{t}_id_seq INCREMENT 2
CREATE FUNCTION {s}.f0(text) RETURNS int RETURN 1
CREATE EXTENSION citext SCHEMA {s}
ALTER TABLE {s}.{t} ADD e{n} citext
GRANT SELECT, UPDATE ON {s}.{t} TO {r} WITH GRANT OPTION
GRANT INSERT (a) ON {s}.{t} TO {r}
REVOKE ALL ON ALL TABLES IN SCHEMA {s} FROM {r}
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA {s} FROM PUBLIC
REVOKE USAGE ON SCHEMA {s} FROM PUBLIC
GRANT {r} TO {r2}
REVOKE {r} FROM {r2}
ALTER ROLE r2 RENAME TO r{n}
ALTER ROLE {r} SUPERUSER
""".strip().splitlines()


def random_statement(chance: random.Random) -> str:
    """Return a statement, which may well fail."""
    schemas = ["s0", "s0", "s1", "s1", "s2", "public"]
    names = {
        **{key: chance.choice(schemas) for key in ("s", "s2")},
        **{key: chance.choice(["t0", "t0", "t1", "t2"]) for key in ("t", "t2")},
        **{key: f"r{chance.randrange(3)}" for key in ("r", "r2")},
    }
    return chance.choice(_TEMPLATES).format(n=chance.randrange(4), **names)
