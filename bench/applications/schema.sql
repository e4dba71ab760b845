-- The tables and routines of operations.toml. Each table with small keys has at least the keys from 1 to 2000. Tables that
-- get new rows have random keys up to a billion, and their first rows are spread over that range.

CREATE EXTENSION pg_trgm;
CREATE EXTENSION btree_gist;
CREATE FUNCTION word(matches int, g int) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT translate(left(md5(matches
    || ' ' || g % (2000 / matches)), 8), '0123456789', 'ghijklmnop') $$;

-- A forum, which is only read.
CREATE TABLE users (id int PRIMARY KEY, email text NOT NULL, name text, settings jsonb, joined timestamptz);
CREATE TABLE posts (id int PRIMARY KEY, author int REFERENCES users, title text, body text, tags text[], score int,
    created timestamptz);
CREATE TABLE comments (id int PRIMARY KEY, post int REFERENCES posts, author int REFERENCES users, body text,
    created timestamptz);
CREATE TABLE labels (id int PRIMARY KEY, name text);
CREATE TABLE post_labels (post int, label int, PRIMARY KEY (post, label));
CREATE TABLE categories (id int PRIMARY KEY, parent int, previous int, name text);
CREATE TABLE readings (id int PRIMARY KEY, device int, at timestamptz, value float8, amount numeric(10, 2), message
    text);
INSERT INTO users SELECT g, 'u' || g || '@example.org', 'user ' || g, jsonb_build_object('theme', 'dark', 'level', g
    % 9), timestamptz '2024-01-01' + g * interval '1 hour' FROM generate_series(1, 2000) g;
INSERT INTO posts SELECT g, 1 + g * 7 % 2000, 'title ' || g, repeat(md5(g::text), 4), ARRAY['a', 't' || g % 50, 'u'
    || g % 7], g * 37 % 1000, timestamptz '2025-01-01' + g * interval '17 min' FROM generate_series(1, 6000) g;
INSERT INTO comments SELECT g, 1 + g * 11 % 6000, 1 + g * 13 % 2000, md5(g::text), timestamptz '2025-06-01' + g *
    interval '7 min' FROM generate_series(1, 12000) g;
INSERT INTO labels SELECT g, 'label ' || g FROM generate_series(1, 50) g;
INSERT INTO post_labels SELECT g, 1 + (g + 17 * k) % 50 FROM generate_series(1, 2000) g, generate_series(1, 2) k;
INSERT INTO categories SELECT g, g / 3, g - 1, 'c' || g FROM generate_series(1, 4000) g;
INSERT INTO readings SELECT g, g % 50, timestamptz '2025-01-01' + g * interval '1234 s', g * 7919 % 1000 / 8.0, g *
    31 % 9000 / 100.0, '  GET /shop/item-' || g || '?ref=' || left(md5(g::text), 8) || ' by User ' || g % 97 FROM
    generate_series(1, 8000) g;
CREATE INDEX ON posts (author);
CREATE INDEX ON comments (post);
CREATE INDEX ON categories (parent);

-- Rows that are changed in bulk.
CREATE TABLE stock (id int PRIMARY KEY, amount int NOT NULL, price numeric(10, 2), tags text[]);
CREATE TABLE documents (id int PRIMARY KEY, data jsonb);
CREATE TABLE imports (id int PRIMARY KEY, owner int REFERENCES users, title text, amount int);
CREATE TABLE orders (id int PRIMARY KEY, note text);
CREATE TABLE items (order_id int REFERENCES orders ON DELETE CASCADE, line int, amount int, PRIMARY KEY (order_id,
    line));
CREATE TABLE couriers (id int PRIMARY KEY, name text);
CREATE TABLE parcels (id int PRIMARY KEY, courier int REFERENCES couriers ON DELETE SET NULL);
CREATE TABLE jobs (id int PRIMARY KEY, state text NOT NULL DEFAULT 'new', attempts int DEFAULT 0);
CREATE TABLE bookings (id int PRIMARY KEY, room int, during tstzrange, EXCLUDE USING gist (room WITH =, during WITH
    &&));
CREATE TABLE invoices (id bigserial PRIMARY KEY, title text);
CREATE TABLE files (id int PRIMARY KEY, content bytea);
INSERT INTO stock SELECT g, 100, g / 4.0, ARRAY['a', 'b'] FROM generate_series(1, 2000) g;
INSERT INTO documents SELECT g, jsonb_build_object('state', 'new', 'customer', jsonb_build_object('id', g, 'name',
    'user ' || g), 'items', (SELECT jsonb_agg(jsonb_build_object('sku', 's' || (g + k) % 90, 'price', (g * k) % 400
    / 4.0::numeric(5, 1), 'count', k)) FROM generate_series(1, 5) k)) FROM generate_series(1, 2000) g;
INSERT INTO imports SELECT g * 500000, g, 'old', g FROM generate_series(1, 2000) g;
INSERT INTO orders SELECT g * 500000, 'old' FROM generate_series(1, 2000) g;
INSERT INTO items SELECT id, 1, 1 FROM orders;
INSERT INTO couriers SELECT g * 500000, 'old' FROM generate_series(1, 2000) g;
INSERT INTO parcels SELECT id, id FROM couriers;
INSERT INTO jobs SELECT g * 500000, 'done' FROM generate_series(1, 2000) g;
INSERT INTO bookings SELECT g * 500000, CASE WHEN g % 11 = 0 THEN 100 ELSE 1000 END, tstzrange(to_timestamp(g *
    500000), to_timestamp(g * 500000 + 1)) FROM generate_series(1, 2000) g WHERE g % 20 < 11;
CREATE INDEX ON imports (owner);
CREATE INDEX ON parcels (courier);
CREATE INDEX ON jobs (id) WHERE state = 'new';

-- Triggers.
CREATE TABLE stamped (id int PRIMARY KEY, amount int, changed timestamptz);
CREATE TABLE audited (id int PRIMARY KEY, name text, amount int);
CREATE TABLE audited_in_bulk (id int PRIMARY KEY, name text, amount int);
CREATE TABLE audit (id bigserial PRIMARY KEY, relation text, action text, old jsonb, new jsonb, at timestamptz
    DEFAULT now());
CREATE TABLE likes (id int PRIMARY KEY, item int);
INSERT INTO stamped SELECT g, 0 FROM generate_series(1, 2000) g;
INSERT INTO audited SELECT g, 'n' || g, 0 FROM generate_series(1, 2000) g;
INSERT INTO audited_in_bulk SELECT * FROM audited;
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.changed = now(); RETURN NEW; END $$;
CREATE FUNCTION audit_row() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF TG_OP = 'DELETE' THEN INSERT INTO audit
    (relation, action, old) VALUES (TG_TABLE_NAME, TG_OP, to_jsonb(OLD)); ELSE INSERT INTO audit (relation, action,
    old, new) VALUES (TG_TABLE_NAME, TG_OP, to_jsonb(OLD), to_jsonb(NEW)); END IF; RETURN NULL; END $$;
CREATE FUNCTION audit_rows() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audit (relation, action, new)
    SELECT TG_TABLE_NAME, TG_OP, to_jsonb(c) FROM changed c; RETURN NULL; END $$;
CREATE FUNCTION count_like() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE stock SET amount = amount + 1 WHERE
    id = NEW.item; RETURN NULL; END $$;
CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER audit AFTER UPDATE OR DELETE ON audited FOR EACH ROW EXECUTE FUNCTION audit_row();
CREATE TRIGGER audit AFTER UPDATE ON audited_in_bulk REFERENCING NEW TABLE AS changed EXECUTE FUNCTION audit_rows();
CREATE TRIGGER count AFTER INSERT ON likes FOR EACH ROW EXECUTE FUNCTION count_like();

-- Functions.
CREATE FUNCTION with_tax(amount numeric) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$ SELECT round(amount * 1.19, 2)
    $$;
CREATE FUNCTION author_name(author int) RETURNS text LANGUAGE sql STABLE AS $$ SELECT name FROM users WHERE id =
    author $$;
CREATE FUNCTION posts_above(least_score int) RETURNS SETOF posts LANGUAGE sql STABLE AS $$ SELECT * FROM posts WHERE
    score >= least_score $$;
CREATE FUNCTION grade(value float8) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$ DECLARE scaled float8 := value /
    125; BEGIN IF scaled > 0.8 THEN RETURN 'high'; ELSIF scaled > 0.3 THEN RETURN 'middle'; END IF; RETURN 'low';
    END $$;
CREATE FUNCTION checksum(n int) RETURNS bigint LANGUAGE plpgsql AS $$ DECLARE total bigint := 0; BEGIN FOR i IN 1..n
    LOOP IF i % 2 = 0 THEN total := total + i * 3; ELSE total := total + i; END IF; END LOOP; RETURN total; END $$;
CREATE FUNCTION reserve(ids int[]) RETURNS int LANGUAGE plpgsql AS $$ DECLARE item record; done int := 0; BEGIN FOR
    item IN SELECT id, amount FROM stock WHERE id = ANY (ids) ORDER BY id LOOP UPDATE stock SET amount = item.amount
    - 1 WHERE id = item.id; done := done + 1; END LOOP; RETURN done; END $$;
CREATE FUNCTION import_each(ids int[]) RETURNS int LANGUAGE plpgsql AS $$ DECLARE one int; failed int := 0; BEGIN
    FOREACH one IN ARRAY ids || ids[1] LOOP BEGIN INSERT INTO imports VALUES (one, 1 + one % 2000, 'guarded', 0);
    EXCEPTION WHEN unique_violation THEN failed := failed + 1; END; END LOOP; RETURN failed; END $$;

-- Row-level security, as PostgREST's users write it. Each role has one kind of policy.
CREATE TABLE members (user_id int, team int, PRIMARY KEY (user_id, team));
CREATE TABLE notes (id int PRIMARY KEY, team int, owner int, body text);
INSERT INTO members SELECT g, (g + k * 50) % 100 FROM generate_series(1, 2000) g, generate_series(1, 2) k;
INSERT INTO notes SELECT g, g % 100, g % 20, md5(g::text) FROM generate_series(1, 2000) g;
CREATE FUNCTION uid() RETURNS int LANGUAGE sql STABLE AS $$ SELECT (nullif(current_setting('request.jwt.claims',
    true), '')::jsonb ->> 'sub')::int $$;
CREATE FUNCTION is_member(of_team int) RETURNS bool LANGUAGE sql STABLE SECURITY DEFINER SET search_path = public AS
    $$ SELECT EXISTS (SELECT FROM members WHERE user_id = uid() AND team = of_team) $$;
GRANT SELECT ON notes, members TO PUBLIC;
ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY by_claim ON notes TO reader_claim USING (owner = uid() % 20);
CREATE POLICY by_list ON notes TO reader_list USING (team IN (SELECT team FROM members WHERE user_id = (SELECT
    uid())));
CREATE POLICY by_exists ON notes TO reader_exists USING (owner = -1 OR EXISTS (SELECT FROM members m WHERE m.user_id =
    uid() AND m.team = notes.team));
CREATE POLICY by_function ON notes TO reader_function USING (is_member(team));

-- Search. One word of each row is shared by 10 rows, and another by 100.
CREATE TABLE articles (id int PRIMARY KEY, body text, words tsvector GENERATED ALWAYS AS (to_tsvector('english',
    body)) STORED);
CREATE TABLE products (id int PRIMARY KEY, name text);
CREATE TABLE profiles (id int PRIMARY KEY, attributes jsonb);
INSERT INTO products SELECT g * 500000, word(10, g) || ' ' || word(100, g) FROM generate_series(1, 2000) g;
INSERT INTO articles SELECT id, 'The ' || name || ' was shipped to waiting customers in ' || id % 997 || ' boxes'
    FROM products;
INSERT INTO profiles SELECT id, jsonb_build_object('tags', string_to_array(name, ' '), 'size', id % 7) FROM
    products;
CREATE INDEX ON articles USING gin (words);
CREATE INDEX ON products USING gin (name gin_trgm_ops);
CREATE INDEX ON profiles USING gin (attributes);
CREATE MATERIALIZED VIEW totals_50 AS SELECT author, count(*), sum(score) FROM posts WHERE author <= 50 GROUP BY 1;
CREATE UNIQUE INDEX ON totals_50 (author);
CREATE MATERIALIZED VIEW totals_500 AS SELECT author, count(*), sum(score) FROM posts WHERE author <= 500 GROUP BY
    1;
CREATE UNIQUE INDEX ON totals_500 (author);

-- A shop and a job queue, in the style of the tables that Django, Rails and their libraries create.
CREATE TABLE shoppers (id int PRIMARY KEY, email varchar(80) NOT NULL UNIQUE, orders_count int NOT NULL DEFAULT 0,
    lock_version int NOT NULL DEFAULT 0, updated_at timestamp);
CREATE TABLE web_sessions (id int PRIMARY KEY, data text, expires timestamptz);
CREATE TABLE events (id bigserial PRIMARY KEY, customer int REFERENCES shoppers DEFERRABLE INITIALLY DEFERRED,
    kind text, payload jsonb);
CREATE TABLE taggings (id int PRIMARY KEY, owner_type text, owner_id int, label int);
INSERT INTO shoppers SELECT g, 'c' || g || '@example.org' FROM generate_series(1, 2000) g;
INSERT INTO web_sessions SELECT g * 500000, 'old', timestamptz '2100-01-01' FROM generate_series(1, 2000) g;
INSERT INTO taggings SELECT g, CASE WHEN g % 2 = 0 THEN 'Post' ELSE 'User' END, 1 + g / 3, 1 + g % 50
    FROM generate_series(1, 6000) g;
CREATE INDEX ON taggings (owner_id, owner_type);
CREATE INDEX ON events (customer);
