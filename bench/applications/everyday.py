"""The tables of a help desk, and short statements that an ORM sends to them without preparing them.

Values, comments and list lengths differ in each call, so some calls miss the plan cache.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

CUSTOMERS = 2000
WORDS = 300

TABLES = f"""
    CREATE TABLE customers (id bigint PRIMARY KEY, login varchar(40) UNIQUE, credit numeric(10, 2), profile jsonb);
    CREATE TABLE tickets (id bigint PRIMARY KEY, customer bigint REFERENCES customers, state text, subject text,
        opened timestamptz);
    CREATE INDEX ON tickets (customer);
    CREATE INDEX ON tickets (opened);
    CREATE INDEX ON tickets (id) WHERE state = 'open';
    CREATE TABLE visits (id bigserial PRIMARY KEY, customer bigint, page varchar(40), at timestamptz);
    CREATE TABLE answers (id int PRIMARY KEY, words tsvector);
    CREATE INDEX ON answers USING gin (words);
    INSERT INTO customers SELECT g, 'c' || g::text, g / 4.0, jsonb_build_object('plan', g % 7, 'region', g % 100)
        FROM generate_series(1, {CUSTOMERS}) g;
    INSERT INTO tickets SELECT g, 1 + g % {CUSTOMERS}, CASE WHEN g % 10 = 0 THEN 'open' ELSE 'closed' END,
        repeat(md5(g::text), 4), timestamptz '2025-01-01 00:00Z' + g * interval '61.5 s'
        FROM generate_series(1, {3 * CUSTOMERS}) g;
    INSERT INTO answers SELECT a, to_tsvector('simple', string_agg('w' || (a * w + w * w) % {WORDS}, ' ' ORDER BY w))
        FROM generate_series(1, 200) a, generate_series(1, 150) w GROUP BY a;
"""

Statement = tuple[str, list[int] | None]
Operation = Callable[[Random], list[Statement]]


def statements(*texts: str) -> Operation:
    """Return an operation in whose texts `{id}` and `%s` are a customer's id, and `{unique}` never repeats."""

    def make(rng: Random) -> list[Statement]:
        customer = rng.randint(1, CUSTOMERS)
        unique = rng.getrandbits(48)
        return [
            (text.format(id=customer, unique=unique), [customer] if "%s" in text else None) for text in texts
        ]

    return make


def with_list(text: str, item: str, length_max: int) -> Operation:
    """Return an operation with a list of random length. In `item`, `{id}` or `%s` is a customer's id."""

    def make(rng: Random) -> list[Statement]:
        customers = rng.sample(range(1, CUSTOMERS), rng.randint(1, length_max))
        items = ", ".join(item.format(id=customer) for customer in customers)
        return [(text.format(items), customers if "%s" in item else None)]

    return make


BY_KEY = "SELECT * FROM customers WHERE id = {id}"
NEW_VISITS = "INSERT INTO visits (customer, page, at) VALUES {}"
OPERATIONS = {
    "first execution of a query by key": statements(
        "SELECT login AS c{unique} FROM customers WHERE id = {id}"
    ),
    "first execution of a join": statements(
        "SELECT t.id AS c{unique}, subject, login FROM tickets t JOIN customers c ON c.id = customer"
        " WHERE customer = {id} ORDER BY opened DESC LIMIT 10"
    ),
    "query with a new comment": statements("SELECT * FROM tickets WHERE customer = %s /* trace={unique} */"),
    "query with WITH": statements(
        "WITH own AS (SELECT * FROM tickets WHERE customer = {id}) SELECT max(opened) FROM own"
    ),
    "query by a partial index": statements(
        "SELECT id FROM tickets WHERE state = 'open' AND id > {id} ORDER BY id LIMIT 5"
    ),
    "block with a new savepoint": statements(
        "BEGIN", "SAVEPOINT s{unique}", BY_KEY, "RELEASE s{unique}", "COMMIT"
    ),
    "block with SET LOCAL": statements("BEGIN", "SET LOCAL app.customer = '{id}'", BY_KEY, "COMMIT"),
    "block in one query string": statements(
        "BEGIN; UPDATE customers SET credit = credit + 1 WHERE id = {id}; COMMIT"
    ),
    "IN with up to 200 strings": with_list("SELECT * FROM customers WHERE login IN ({})", "'c{id}'", 200),
    "IN with up to 200 parameters": with_list("SELECT * FROM customers WHERE id IN ({})", "%s", 200),
    "INSERT of up to 100 rows of constants": with_list(NEW_VISITS, "({id}, '/help', now())", 100),
    "INSERT of up to 100 rows of parameters": with_list(NEW_VISITS, "(%s, '/help', now())", 100),
    "500 rows forward": statements("SELECT * FROM tickets WHERE id > %s ORDER BY id LIMIT 500"),
    "500 rows backward": statements("SELECT * FROM tickets WHERE id < %s + 500 ORDER BY id DESC LIMIT 500"),
    "page at an OFFSET of up to 2,000": statements(
        "SELECT * FROM tickets ORDER BY opened DESC LIMIT 20 OFFSET %s"
    ),
    "search in 2,000 jsonb values": statements(
        "SELECT count(*) FROM customers WHERE profile @> jsonb_build_object('region', mod(%s, 100))"
    ),
    "ranked text search": statements(
        f"SELECT id, ts_rank(words, q) FROM answers, to_tsquery('simple', 'w' || mod(%s, {WORDS})) q"
        " WHERE words @@ q ORDER BY 2 DESC, id LIMIT 10"
    ),
}
