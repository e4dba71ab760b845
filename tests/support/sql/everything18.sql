-- The objects that PostgreSQL 16 to 18 added. This script runs after everything.sql.
CREATE TABLE lines (
    id int CONSTRAINT id_given NOT NULL,
    price numeric,
    amount int NOT NULL NO INHERIT,
    note text STORAGE EXTERNAL,
    total numeric GENERATED ALWAYS AS (price * price) VIRTUAL CHECK (total IS NOT NULL),
    kept int GENERATED ALWAYS AS (amount + 1) STORED,
    person int CONSTRAINT trusted REFERENCES people NOT ENFORCED,
    CONSTRAINT positive CHECK (amount > 0) NOT ENFORCED,
    PRIMARY KEY (id) INCLUDE (amount),
    UNIQUE (note) INCLUDE (price)
);
INSERT INTO lines (id, price, amount, person) VALUES (1, 2.5, -1, 99), (2, 3, 4, 1);
ALTER TABLE lines ADD CONSTRAINT note_given NOT NULL note NOT VALID;
COMMENT ON CONSTRAINT id_given ON lines IS 'always';
COMMENT ON CONSTRAINT note_given ON lines IS 'from now on';
CREATE TABLE parcels (weight int CONSTRAINT weighed NOT NULL, label text, twice int GENERATED ALWAYS AS (weight * 2));
CREATE TABLE letters (CONSTRAINT addressed NOT NULL label, NOT NULL weight) INHERITS (parcels);
INSERT INTO letters VALUES (3, 'home');
CREATE DOMAIN code AS text CONSTRAINT code_given NOT NULL;
COMMENT ON CONSTRAINT code_given ON DOMAIN code IS 'never missing';

CREATE TABLE prices (id int, valid daterange, code text, PRIMARY KEY (id, valid WITHOUT OVERLAPS), UNIQUE (code, valid WITHOUT OVERLAPS));
CREATE TABLE offers (id int PRIMARY KEY, valid daterange, FOREIGN KEY (id, PERIOD valid) REFERENCES prices (id, PERIOD valid));
INSERT INTO prices VALUES (1, '[2026-01-01,2026-02-01)', 'a'), (1, '[2026-02-01,)', 'a');
INSERT INTO offers VALUES (1, '[2026-01-20,2026-02-10)');
CREATE TABLE visits (id int GENERATED ALWAYS AS IDENTITY, site int NOT NULL, PRIMARY KEY (id, site)) PARTITION BY LIST (site);
CREATE TABLE visits_1 PARTITION OF visits FOR VALUES IN (1);
INSERT INTO visits_1 (site) VALUES (1);

CREATE COLLATION fast (provider = builtin, locale = 'PG_UNICODE_FAST');
CREATE COLLATION g_first (provider = icu, locale = 'und', rules = '&a < g');
CREATE TABLE words (id int PRIMARY KEY, a text COLLATE fast, b text COLLATE pg_c_utf8, c text COLLATE g_first, d text COLLATE unicode);
INSERT INTO words VALUES (1, 'ß', 'é', 'g', 'Z');
CREATE VIEW shouted_words AS SELECT upper(a) AS a, upper(b COLLATE pg_unicode_fast) AS b FROM words;

CREATE TABLE documents (
    id int PRIMARY KEY,
    body jsonb CHECK (body IS JSON OBJECT),
    size int GENERATED ALWAYS AS (JSON_VALUE(body, '$.size' RETURNING int DEFAULT 0 ON EMPTY)) STORED
);
INSERT INTO documents VALUES (1, '{"size": 2, "items": [{"name": "a", "tags": ["x", "y"]}, {"name": "b"}]}');
CREATE VIEW document_parts AS SELECT
    JSON_EXISTS(body, '$.items[*] ? (@.name == $n)' PASSING 'a' AS n) AS has_a,
    JSON_QUERY(body, '$.items[*].name' WITH WRAPPER EMPTY ARRAY ON ERROR) AS names,
    JSON_OBJECT('id'::text : id, 'none'::text : NULL ABSENT ON NULL RETURNING jsonb) AS object,
    JSON_ARRAY(id, size RETURNING jsonb) AS list,
    JSON_SERIALIZE(JSON_SCALAR(id)) AS serialized
    FROM documents;
CREATE VIEW document_totals AS SELECT JSON_ARRAYAGG(id ORDER BY id RETURNING jsonb) AS ids,
    JSON_OBJECTAGG(id: size RETURNING jsonb) AS sizes, any_value(id) FROM documents;
CREATE VIEW document_items AS SELECT items.* FROM documents, JSON_TABLE(body, '$.items[*]' COLUMNS (
    n FOR ORDINALITY, name text, tagged bool EXISTS PATH '$.tags', NESTED PATH '$.tags[*]' COLUMNS (tag text PATH '$')
)) AS items;
CREATE FUNCTION raised(wanted int) RETURNS numeric LANGUAGE sql
    BEGIN ATOMIC UPDATE lines SET price = price + 1 WHERE id = wanted RETURNING new.price - old.price; END;

GRANT MAINTAIN ON lines TO keeper;
GRANT ALL ON prices TO keeper;
GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE, REFERENCES, TRIGGER ON offers TO keeper;
ALTER DEFAULT PRIVILEGES IN SCHEMA added GRANT MAINTAIN ON TABLES TO keeper;
DO $$ BEGIN SET LOCAL client_min_messages = warning; DROP ROLE IF EXISTS crew, deputy; CREATE ROLE crew; CREATE ROLE deputy; END $$;
GRANT crew TO deputy WITH INHERIT FALSE, SET TRUE;
GRANT pg_maintain TO crew WITH ADMIN TRUE, SET FALSE;
CREATE PUBLICATION with_generated FOR TABLE lines WITH (publish = 'insert', publish_generated_columns = stored);
