-- Objects of every kind, named so that the alphabet is not an order in which they can be made.
ALTER SCHEMA public OWNER TO root;
CREATE EXTENSION pgcrypto;
CREATE EXTENSION "uuid-ossp";
CREATE SCHEMA "Other side";
COMMENT ON SCHEMA "Other side" IS 'it''s there';
CREATE TYPE mood AS ENUM ('sad', 'it''s ok');
ALTER TYPE mood ADD VALUE 'meh' BEFORE 'sad';
COMMENT ON TYPE mood IS 'how one feels';
CREATE TYPE "Other side".mood AS ENUM ('up', 'down');
CREATE DOMAIN cents AS numeric(12, 2) DEFAULT 0 NOT NULL CONSTRAINT not_negative CHECK (VALUE >= 0);
CREATE DOMAIN good_mood AS mood CHECK (VALUE <> 'sad'::mood);
CREATE SEQUENCE tickets AS integer START 100 INCREMENT 10 MINVALUE 5 MAXVALUE 100000 CACHE 2;
CREATE SEQUENCE countdown INCREMENT -1;
CREATE SEQUENCE dial MAXVALUE 3 CYCLE;
CREATE SEQUENCE few MAXVALUE 5;
SELECT nextval('dial'), nextval('few'), setval('countdown', -7, false);

CREATE TABLE people (
    id serial PRIMARY KEY,
    gone int,
    name varchar(20) NOT NULL DEFAULT 'no)body' CHECK (name <> ')' -- a smile
    ),
    feels mood DEFAULT 'meh',
    felt mood[] DEFAULT ARRAY['sad'::mood],
    hopes good_mood,
    goes "Other side".mood DEFAULT 'up',
    balance cents,
    token uuid DEFAULT uuid_generate_v4(),
    ticket int DEFAULT nextval('tickets'),
    shouted text GENERATED ALWAYS AS (upper(name)) STORED,
    boss int REFERENCES people ON DELETE SET NULL,
    "order" int DEFAULT -1.5,
    twice int GENERATED ALWAYS AS ("order" * 2) STORED,
    CONSTRAINT one_name UNIQUE NULLS NOT DISTINCT (name) DEFERRABLE INITIALLY DEFERRED
);
ALTER TABLE people DROP gone;
INSERT INTO people (name, boss) VALUES ('ann', NULL), (E'b\to\nb\\', 1);
ALTER TABLE people ADD born date DEFAULT '2000-01-01';
ALTER TABLE people ADD CONSTRAINT has_boss CHECK (boss IS NOT NULL) NOT VALID;
CREATE INDEX by_name ON people (lower(name) DESC, (id + 1), born NULLS FIRST) INCLUDE (balance) WHERE id > 0;
CREATE INDEX the_sad ON people (id) WHERE feels IN ('sad', 'meh');
CREATE UNIQUE INDEX by_ticket ON people (ticket);
CREATE INDEX by_digest ON people (digest(name, 'md5'), (born - date '2000-01-01'), (ticket::text));
COMMENT ON TABLE people IS 'all of them';
COMMENT ON COLUMN people.name IS 'given';
COMMENT ON INDEX by_name IS 'for search';
COMMENT ON CONSTRAINT has_boss ON people IS 'from now on';
COMMENT ON CONSTRAINT people_boss_fkey ON people IS 'upwards';
COMMENT ON CONSTRAINT people_pkey ON people IS 'the key';

SET search_path = "Other side", public;
CREATE SEQUENCE lines;
CREATE TABLE "Orders" (
    id bigint GENERATED ALWAYS AS IDENTITY (START 10 INCREMENT 5),
    line int DEFAULT nextval('lines'),
    again smallserial,
    way mood DEFAULT 'up'::mood,
    ticket int REFERENCES people (ticket) MATCH FULL ON UPDATE CASCADE DEFERRABLE,
    PRIMARY KEY (id, line)
);
INSERT INTO "Orders" (ticket) VALUES (100), (110);
CREATE VIEW both_sides AS SELECT way, 'down'::mood, name FROM "Orders" JOIN people USING (ticket);
RESET search_path;

CREATE TABLE kinds (
    a smallint, b real, c float8, d numeric, e char(3), f bytea, g time(2), h timetz, i timestamp(0), j timestamptz,
    k interval day to second(1), l json, m jsonb, n inet, o cidr, p bit(2), q varbit, r tstzrange, s int[], t bool
);
INSERT INTO kinds VALUES (
    -1, 0.1, 1e-300, 'NaN', 'é', '\x00ff', '24:00', '01:02+03', '0044-03-15 BC', 'infinity', '-1 day 0.5 s',
    '{"a": 1,  "a": 2}', '[1.10]', '192.0.2.1/8', '2001:db8::/32', '10', '', '[2020-01-01,)', '[0:1]={1,NULL}', true
);
ALTER TABLE kinds ADD later text DEFAULT '\.';
INSERT INTO kinds DEFAULT VALUES;
CREATE TABLE nothing ();
INSERT INTO nothing DEFAULT VALUES;

CREATE VIEW v_people (number, called, differs) AS SELECT id AS i, upper(name), boss IS DISTINCT FROM 1 FROM people;
CREATE VIEW c_constants AS VALUES (1, 'sad'::mood);
CREATE VIEW b_common AS WITH people AS (SELECT id FROM people) SELECT * FROM people UNION SELECT number FROM v_people;
CREATE VIEW a_grouped AS SELECT p.name, count(*) FROM people p GROUP BY p.id;
CREATE MATERIALIZED VIEW m_first (n) AS SELECT * FROM b_common;
CREATE MATERIALIZED VIEW a_second AS SELECT sum(n) FROM m_first;
CREATE UNIQUE INDEX ON m_first (n);
COMMENT ON VIEW v_people IS 'shorter';
CREATE MATERIALIZED VIEW not_yet AS SELECT 1 AS one WITH NO DATA;
CREATE VIEW guarded AS SELECT id, name FROM people WHERE id > 0 WITH LOCAL CHECK OPTION;
ALTER VIEW guarded ALTER name SET DEFAULT 'through';

CREATE INDEX inverted ON kinds USING gin (m jsonb_path_ops);
CREATE INDEX inverted_too ON kinds USING gin (s);
CREATE TYPE z_place AS (street text, gone int, feels mood);
ALTER TYPE z_place DROP ATTRIBUTE gone;
CREATE TYPE a_route AS (stops z_place[], price cents);
COMMENT ON COLUMN z_place.street IS 'and number';
CREATE FUNCTION z_double(n int, times int DEFAULT 2) RETURNS int LANGUAGE sql IMMUTABLE STRICT RETURN n * times;
CREATE FUNCTION z_count(feeling mood DEFAULT 'sad') RETURNS bigint LANGUAGE sql STABLE
    BEGIN ATOMIC SELECT count(*) + z_double(1) FROM people WHERE feels = feeling; END;
CREATE FUNCTION z_all(VARIADIC ids int[]) RETURNS SETOF people LANGUAGE sql ROWS 5 SET search_path = public, "Other side"
    AS 'SELECT * FROM people WHERE id = ANY (ids)';
CREATE FUNCTION "Other side".z_pairs(p z_place) RETURNS TABLE (a text, "B" cents) LANGUAGE plpgsql SECURITY DEFINER
    AS $body$ BEGIN RETURN QUERY SELECT p.street || $$!$$, 1::cents; END $body$;
CREATE PROCEDURE z_step(INOUT n int) LANGUAGE plpgsql AS 'BEGIN n := n + 1; END';
COMMENT ON FUNCTION z_double IS 'twice';
CREATE DOMAIN a_even AS int DEFAULT z_double(2) CHECK (VALUE = z_double(VALUE / 2));
ALTER DOMAIN a_even ADD CONSTRAINT small CHECK (VALUE < 9) NOT VALID;
CREATE TABLE a_trips (
    id int PRIMARY KEY DEFAULT z_double(1) CHECK (z_double(id) > 0),
    route a_route,
    home z_place DEFAULT ROW('x', 'sad')::z_place,
    seats a_even[],
    touched int DEFAULT 0
);
CREATE INDEX ON a_trips (z_double(id), ((home).street));
CREATE VIEW a_calls AS SELECT z_double(id), (home).street FROM a_trips;
CREATE FUNCTION z_touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.touched := NEW.touched + 1; RETURN NEW; END';
CREATE FUNCTION z_nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER touch BEFORE INSERT OR UPDATE OF id ON a_trips FOR EACH ROW WHEN (z_double(NEW.id) > 0)
    EXECUTE FUNCTION z_touch('it''s', 1);
CREATE TRIGGER all_gone AFTER DELETE ON a_trips REFERENCING OLD TABLE AS gone EXECUTE FUNCTION z_nothing();
CREATE CONSTRAINT TRIGGER late AFTER UPDATE ON a_trips INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION z_nothing();
CREATE TRIGGER instead INSTEAD OF INSERT ON a_calls FOR EACH ROW EXECUTE FUNCTION z_nothing();
ALTER TABLE a_trips DISABLE TRIGGER all_gone;
COMMENT ON TRIGGER touch ON a_trips IS 'counts';
INSERT INTO a_trips (route, seats) VALUES (ROW(ARRAY[ROW('a "b"', 'meh')::z_place], 1.5), '{2,4}');

CREATE EXTENSION citext;
CREATE SCHEMA added;
CREATE EXTENSION pg_trgm WITH SCHEMA added;
COMMENT ON EXTENSION pg_trgm IS 'trigrams';
CREATE TABLE mail (address citext UNIQUE DEFAULT 'A@b', others citext[], body text, free int4multirange, fee money);
CREATE INDEX ON mail USING gin (body added.gin_trgm_ops);
CREATE VIEW alike AS SELECT added.similarity(body, 'word'), body OPERATOR(added.%) 'word' AS near, address = 'a@B' AS same,
    address LIKE 'a%' AS begins, address = ANY (others) AS listed, strpos(address, 'B') FROM mail;
CREATE FUNCTION known(who citext DEFAULT NULL) RETURNS citext RETURN (SELECT max(address) FROM mail WHERE address <> who);
INSERT INTO mail (others, body, free, fee) VALUES ('{X}', 'words', '{[1,3),[5,)}', 1234.5);

CREATE TABLE readings (id serial, at timestamptz, site text, n int CHECK (n > 0), PRIMARY KEY (at, site)) PARTITION BY RANGE (at);
CREATE TABLE readings_old PARTITION OF readings DEFAULT;
CREATE TABLE readings_new PARTITION OF readings FOR VALUES FROM ('2024-01-01 00:00+00') TO (MAXVALUE) PARTITION BY HASH (site);
CREATE TABLE readings_0 PARTITION OF readings_new FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE readings_1 PARTITION OF readings_new FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE INDEX ON readings (n);
INSERT INTO readings (at, site, n) SELECT make_timestamptz(2021 + i, 2, 1, 0, 0, 0, 'UTC'), 's' || i, i FROM generate_series(1, 9) i;
CREATE TABLE alarms (at timestamptz, site text, FOREIGN KEY (at, site) REFERENCES readings) PARTITION BY LIST (lower(site));
CREATE TABLE alarms_few PARTITION OF alarms FOR VALUES IN ('s1', 's5', NULL);
INSERT INTO alarms SELECT at, site FROM readings WHERE n IN (1, 5);
CREATE TABLE vehicles (plate text NOT NULL, wheels int DEFAULT 4 CHECK (wheels > 0));
CREATE TABLE lorries (tons int) INHERITS (vehicles);
INSERT INTO lorries VALUES ('a', 6, 12);
CREATE EXTENSION btree_gist;
CREATE TABLE bookings (room int, first int, last int, EXCLUDE USING gist (room WITH =, int4range(first, last) WITH &&) WHERE (room > 0) DEFERRABLE);
INSERT INTO bookings VALUES (1, 1, 2), (1, 2, 3);
CREATE STATISTICS booked (mcv) ON (last - first), room FROM bookings;
COMMENT ON STATISTICS booked IS 'for the planner';
CREATE FUNCTION middle(int[]) RETURNS int LANGUAGE sql AS 'SELECT $1[cardinality($1) / 2 + 1]';
CREATE AGGREGATE median(int) (SFUNC = array_append, STYPE = int[], FINALFUNC = middle, INITCOND = '{}');
CREATE VIEW booked_median AS SELECT median(last ORDER BY last) FROM bookings;
DO $$ BEGIN CREATE ROLE "the ""clerk"" =/"; CREATE ROLE keeper; EXCEPTION WHEN duplicate_object THEN END $$;
ALTER TABLE bookings OWNER TO keeper;
ALTER STATISTICS booked OWNER TO keeper;
ALTER TYPE public.mood OWNER TO keeper;
GRANT SELECT, UPDATE (last) ON bookings TO "the ""clerk"" =/" WITH GRANT OPTION;
GRANT USAGE ON SCHEMA "Other side" TO keeper;
GRANT CREATE ON SCHEMA public TO keeper;
GRANT USAGE ON tickets TO PUBLIC;
REVOKE ALL ON FUNCTION middle FROM PUBLIC;
REVOKE ALL ON DOMAIN cents FROM PUBLIC;
ALTER TABLE bookings ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY known ON bookings TO keeper USING (EXISTS (SELECT FROM people WHERE id = room)) WITH CHECK (middle(ARRAY[room]) > 0);
CREATE POLICY "not late" ON bookings AS RESTRICTIVE FOR DELETE USING ((SELECT last < 9));
COMMENT ON POLICY known ON bookings IS 'by room';
ALTER DEFAULT PRIVILEGES FOR ROLE keeper IN SCHEMA "Other side" GRANT SELECT ON TABLES TO PUBLIC;
ALTER DEFAULT PRIVILEGES FOR ROLE keeper REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
CREATE DOMAIN sorted AS text COLLATE "POSIX";
CREATE TYPE labeled AS (label text COLLATE "C", other sorted);
CREATE UNLOGGED TABLE scratch (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY WITH (fillfactor = 60), n serial, code text COLLATE "C" NOT NULL,
    word sorted, tags text[] COLLATE "POSIX", EXCLUDE (n WITH =) WITH (fillfactor = 55)
) WITH (fillfactor = 70, autovacuum_enabled = off);
CREATE UNIQUE INDEX by_code ON scratch (code) WITH (deduplicate_items = off);
CREATE INDEX by_prefix ON scratch (code COLLATE "POSIX" text_pattern_ops);
ALTER TABLE scratch REPLICA IDENTITY USING INDEX by_code, CLUSTER ON scratch_pkey, ALTER code SET STATISTICS 50,
    ALTER code SET STORAGE EXTERNAL, ALTER tags SET COMPRESSION pglz, ALTER n SET (n_distinct = -1);
ALTER TABLE vehicles REPLICA IDENTITY FULL;
CREATE MATERIALIZED VIEW scratched WITH (fillfactor = 80) AS SELECT n FROM scratch;
CREATE COLLATION anycase (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
COMMENT ON COLLATION anycase IS 'for logins';
CREATE DOMAIN login AS text COLLATE anycase;
CREATE TABLE spelled (name text COLLATE "de-x-icu" PRIMARY KEY, mail text COLLATE anycase UNIQUE, who login, plain text);
CREATE INDEX by_swedish ON spelled (plain COLLATE "sv-x-icu");
CREATE VIEW spelled_alike AS SELECT plain COLLATE anycase AS plain FROM spelled;
INSERT INTO spelled VALUES ('Äpfel', 'A@x', 'Ann', 'z');
CREATE EXTENSION hstore;
CREATE EXTENSION unaccent;
CREATE EXTENSION btree_gin;
CREATE TABLE articles (id int PRIMARY KEY, title text, attributes hstore DEFAULT 'a=>1', shown int4range, words tsvector, CHECK (is_normalized(title, 'NFKC')));
CREATE TRIGGER article_words BEFORE INSERT ON articles FOR EACH ROW EXECUTE FUNCTION tsvector_update_trigger(words, 'pg_catalog.english', title);
CREATE INDEX ON articles USING gist (id, shown);
CREATE INDEX ON articles USING gist (words);
CREATE INDEX ON articles USING gin (id, attributes);
CREATE INDEX ON articles ("normalize"(title, 'NFKD'));
CREATE VIEW plain_articles AS SELECT unaccent('public.unaccent', title) AS title, attributes -> 'a' AS a, attributes['b'] AS b FROM articles;
INSERT INTO articles VALUES (1, 'Crème brûlée', 'a=>"x \"y\"", b=>NULL', '[1,5)');
CREATE TABLE published (id int PRIMARY KEY, "Kind" text, position pg_lsn);
INSERT INTO published VALUES (1, 'a', 'FFFFFFFF/1');
CREATE PUBLICATION chosen FOR TABLE published (id, "Kind") WHERE ("Kind" <> 'secret') WITH (publish = 'insert');
COMMENT ON PUBLICATION chosen IS 'with a column list and a row filter';
CREATE PUBLICATION by_schema FOR TABLES IN SCHEMA public WITH (publish = 'truncate');
CREATE PUBLICATION "All" FOR ALL TABLES WITH (publish = 'insert', publish_via_partition_root);
