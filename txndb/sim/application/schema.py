"""The application's tables, and the totals that must hold in them.

They have their own schema, because the operator changes the tables in `public` at SERIALIZABLE, which may wound.
"""

from __future__ import annotations

from typing import Final

ROWS: Final = 12
"""The number of accounts, and of customers."""
LASTING_POSTS: Final = 2
"""The posts up to this id are never deleted."""
LASTING_TAGS: Final = 3
"""The tags below this number exist from the start."""
SESSION_SETTINGS: Final = ("SET search_path = shop", "SET default_transaction_isolation = 'read committed'")

SET_UP: Final = (
    "CREATE TABLE public.spare (id int PRIMARY KEY, n bigint)",
    "INSERT INTO public.spare VALUES (1, 1), (2, 2)",
    "CREATE SCHEMA shop",
    "SET search_path = shop",
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL DEFAULT 0)",
    "CREATE TABLE ledger (month int, account int, amount int) PARTITION BY LIST (month)",
    "CREATE TABLE ledger_0 PARTITION OF ledger FOR VALUES IN (0)",
    "CREATE TABLE customers (id int PRIMARY KEY, visits int NOT NULL DEFAULT 0)",
    "CREATE TABLE products (id int PRIMARY KEY)",
    "CREATE TABLE rates (id int PRIMARY KEY, percent int)",
    "CREATE TABLE orders (id serial PRIMARY KEY, customer int NOT NULL REFERENCES customers, total int)",
    "CREATE TABLE lines (id serial PRIMARY KEY, order_id int REFERENCES orders INITIALLY DEFERRED, product int)",
    "CREATE TABLE jobs (id serial PRIMARY KEY, order_id int)",
    "CREATE TABLE shipped (order_id int)",
    "CREATE TABLE posts (id serial PRIMARY KEY, replies int NOT NULL DEFAULT 0)",
    "CREATE TABLE comments (id serial PRIMARY KEY, post int NOT NULL REFERENCES posts ON DELETE CASCADE)",
    "CREATE TABLE counters (id text PRIMARY KEY, n int NOT NULL DEFAULT 0)",
    "CREATE TABLE invoices (number int PRIMARY KEY)",
    "CREATE TABLE events (id serial PRIMARY KEY, kind int)",
    "CREATE TABLE bookings (room int, days int8range, EXCLUDE USING gist (room WITH =, days WITH &&))",
    "CREATE TABLE tags (id serial PRIMARY KEY, name int UNIQUE)",
    "CREATE TABLE staging (n int)",
    "CREATE TABLE migrations (id serial PRIMARY KEY)",
    "CREATE FUNCTION price(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN n; END'",
    """CREATE FUNCTION bump(counter text) RETURNS int LANGUAGE plpgsql AS 'DECLARE seen int; BEGIN
        SELECT n INTO STRICT seen FROM counters WHERE id = counter;
        UPDATE counters SET n = n + 1 WHERE id = counter;
        RETURN seen; END'""",
    """CREATE FUNCTION enqueue() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO jobs (order_id) VALUES (NEW.id); RETURN NULL; END'""",
    "CREATE TRIGGER enqueue AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION enqueue()",
    "CREATE VIEW balances AS SELECT id, balance FROM accounts",
    "CREATE MATERIALIZED VIEW sales AS SELECT customer, count(*) AS n FROM orders GROUP BY customer",
    "CREATE UNIQUE INDEX ON sales (customer)",
    f"INSERT INTO accounts SELECT generate_series(0, {ROWS - 1})",
    f"INSERT INTO customers SELECT generate_series(0, {ROWS - 1})",
    f"INSERT INTO posts (replies) SELECT 0 FROM generate_series(1, {LASTING_POSTS})",
    f"INSERT INTO tags (name) SELECT generate_series(0, {LASTING_TAGS - 1})",
    "INSERT INTO products VALUES (1), (2)",
    "INSERT INTO counters VALUES ('reserve'), ('edit'), ('call'), ('stage'), ('reconsider')",
    "INSERT INTO rates VALUES (1, 20)",
    "ALTER TABLE rates SET TABLESPACE txndb_reference",
    f"ALTER TABLE accounts SPLIT AT VALUES ({ROWS // 2})",
    "ALTER TABLE jobs SPLIT AT VALUES (0)",
    "RESET search_path",
)

COMMITS_STORED: Final = {
    "transfer": "SELECT count(*) / 2 FROM ledger",
    "order": "SELECT count(*) FROM orders",
    "visit": "SELECT sum(visits) FROM customers",
    "invoice": "SELECT count(*) FROM invoices",
    "book": "SELECT count(*) / 2 FROM bookings WHERE room > 0",
    "log": "SELECT count(*) FROM events WHERE kind = 0",
    "batch": "SELECT count(*) FROM events WHERE kind = 1",
    "comment": f"SELECT count(*) FROM comments WHERE post <= {LASTING_POSTS}",
    **{
        kind: f"SELECT n FROM counters WHERE id = '{kind}'"
        for kind in ("reserve", "edit", "call", "stage", "reconsider")
    },
}
"""For each kind of transaction that leaves a trace, a query for the number of its commits."""

MUST_BE_EMPTY: Final = {
    "a balance differs from the ledger": """SELECT account FROM (SELECT account, amount FROM ledger
        UNION ALL SELECT id, -balance FROM accounts) t GROUP BY 1 HAVING sum(amount) <> 0""",
    "an order does not have two lines": """SELECT id FROM (SELECT id, -2 AS n FROM orders
        UNION ALL SELECT order_id, 1 FROM lines) t GROUP BY 1 HAVING sum(n) <> 0""",
    "a job was lost or done twice": """SELECT id FROM (SELECT id, -1 AS n FROM orders UNION ALL SELECT order_id, 1
        FROM jobs UNION ALL SELECT order_id, 1 FROM shipped) t GROUP BY 1 HAVING sum(n) <> 0""",
    "two bookings overlap": """SELECT room FROM (SELECT room, days && lag(days) OVER (PARTITION BY room ORDER BY days)
        AS overlaps_last FROM bookings) t WHERE overlaps_last""",
    "a tag exists twice": "SELECT min(t::text) FROM tags t GROUP BY name + 0 HAVING count(*) > 1",
    "a post miscounts its comments": """SELECT id FROM (SELECT id, -replies AS n FROM posts
        UNION ALL SELECT post, 1 FROM comments) t GROUP BY 1 HAVING sum(n) <> 0""",
}
