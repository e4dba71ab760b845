"""The "shop" benchmark suite: an online shop's tables with skewed data, and typical ORM and dashboard queries.

Scale 1 has 100,000 users and 200,000 orders.
"""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from random import Random

from bench.queries.suite import Query, Suite, Table

_IDS = ", ".join(map(str, range(1000, 4700, 37)))
QUERIES = [
    Query(
        "rare_status",
        "SELECT id, total FROM orders WHERE shop_id = %s AND status = %s ORDER BY total, id",
        (1, "disputed"),
    ),
    Query(
        "status_last_day",
        "SELECT count(*), sum(total) FROM orders WHERE status = 'done' AND created_at >= '2025-12-30'",
    ),
    Query(
        "or_two_indexes",
        "SELECT id FROM users WHERE email = %s OR name = %s ORDER BY id",
        ("u77@example.test", "kalomi"),
    ),
    Query("in_list", f"SELECT id, order_id, quantity FROM items WHERE order_id IN ({_IDS}) ORDER BY id"),
    Query(
        "in_subquery",
        "SELECT id, total FROM orders WHERE user_id IN (SELECT id FROM users WHERE name = 'kalomi') ORDER BY id",
    ),
    Query(
        "newest_with_user",
        "SELECT o.id, u.name FROM orders o JOIN users u ON u.id = o.user_id ORDER BY o.created_at DESC LIMIT 20",
    ),
    Query(
        "latest_lateral",
        """SELECT s.id, o.id FROM shops s,
        LATERAL (SELECT id FROM orders WHERE shop_id = s.id ORDER BY created_at DESC LIMIT 1) o
        WHERE s.id > 150 ORDER BY s.id""",
    ),
    Query(
        "keyset_row",
        "SELECT id, at FROM events WHERE (at, id) < ('2025-03-01'::timestamptz, 5) ORDER BY at DESC, id DESC LIMIT 50",
    ),
    Query("min_max", "SELECT min(created_at), max(created_at) FROM orders"),
    Query(
        "count_join", "SELECT count(*) FROM orders o JOIN users u ON u.id = o.user_id WHERE u.region_id = 17"
    ),
    Query(
        "anti_not_exists",
        "SELECT count(*) FROM users u WHERE NOT EXISTS (SELECT 1 FROM orders o WHERE o.user_id = u.id)",
    ),
    Query(
        "six_joins",
        """SELECT c.name, r.name, sum(i.quantity) FROM items i JOIN products p ON p.id = i.product_id
        JOIN categories c ON c.id = p.category_id JOIN orders o ON o.id = i.order_id JOIN users u ON u.id = o.user_id
        JOIN regions r ON r.id = u.region_id WHERE u.email = 'u77@example.test' GROUP BY 1, 2 ORDER BY 1, 2""",
    ),
    Query("view_of_join", "SELECT * FROM order_lines WHERE order_id = %s ORDER BY item_id", (31337,)),
    Query("grouped_view", "SELECT * FROM user_totals WHERE user_id = %s", (4242,)),
    Query(
        "scalar_for_page",
        """SELECT u.id, (SELECT count(*) FROM orders o WHERE o.user_id = u.id),
        (SELECT max(at) FROM events e WHERE e.user_id = u.id) FROM users u WHERE u.id > 5000 ORDER BY u.id LIMIT 50""",
    ),
    Query("like_prefix", "SELECT id FROM users WHERE email LIKE 'u4242%' ORDER BY id"),
    Query("jsonb_rare", """SELECT id FROM events WHERE payload @> '{"kind": "refund"}' ORDER BY id"""),
    Query(
        "sales_by_month",
        """SELECT date_trunc('month', created_at), count(DISTINCT user_id), sum(total) FROM orders
        WHERE status = 'done' GROUP BY 1 ORDER BY 1""",
    ),
]
DEFINITIONS = [
    *(f"CREATE INDEX ON users ({key})" for key in ("email", "name text_pattern_ops", "region_id")),
    *(
        f"CREATE INDEX ON orders ({key})"
        for key in ("shop_id, created_at", "status", "user_id", "created_at")
    ),
    *(f"CREATE INDEX ON items ({key})" for key in ("order_id", "product_id")),
    *(f"CREATE INDEX ON events ({key})" for key in ("user_id, at", "at, id")),
    "CREATE INDEX ON events USING gin (payload jsonb_path_ops)",
    """CREATE VIEW order_lines AS SELECT o.id AS order_id, i.id AS item_id, u.name, p.title, i.quantity FROM users u
    JOIN orders o ON o.user_id = u.id JOIN items i ON i.order_id = o.id JOIN products p ON p.id = i.product_id""",
    "CREATE VIEW user_totals AS SELECT user_id, count(*) AS orders, sum(total) AS spent FROM orders GROUP BY user_id",
]
SYLLABLES = "kalominerusativobedafugohijapezowaxiyuce"
Row = tuple[object, ...]


def skewed(rng: Random, count: int, power: int) -> int:
    """Return a random number from 1 to `count`, favoring small numbers."""
    return 1 + int(count * rng.random() ** power)


def row_timestamp(number: int, count: int) -> datetime:
    """Return the timestamp of row `number`, such that `count` rows are spread evenly over one year."""
    return datetime(2025, 1, 1, tzinfo=UTC) + timedelta(seconds=number * 364.9 * 86400 // count)


def price(rng: Random, cents: int) -> str:
    return f"{rng.randint(100, cents) / 100:.2f}"


def csv_chunks(name: str, count: int, row: Callable[[Random, int], Row]) -> Iterator[bytes]:
    """Generate `count` rows of a table with the function `row`, and yield them as chunks of CSV."""
    rng = Random(name)
    for first in range(1, count + 1, 5000):
        text = io.StringIO()
        csv.writer(text).writerows(
            (key, *row(rng, key)) for key in range(first, min(first + 5000, count + 1))
        )
        yield text.getvalue().encode()


def shop(scale: float) -> Suite:
    """Return the tables and queries."""
    users, orders = int(100_000 * scale), int(200_000 * scale)
    syllables = [SYLLABLES[at : at + 2] for at in range(0, len(SYLLABLES), 2)]

    def user(rng: Random, key: int) -> Row:
        return skewed(rng, 20, 3), f"u{key}@example.test", "".join(rng.choices(syllables, k=3))

    def order(rng: Random, key: int) -> Row:
        status = rng.choices(["done", "cancelled", "open", "disputed"], [9500, 400, 95, 5])[0]
        store = 1 if rng.random() < 0.6 else rng.randint(2, 200)
        return (
            skewed(rng, users, 2),
            store,
            rng.randint(1, 500),
            status,
            price(rng, 90000),
            row_timestamp(key, orders),
        )

    def item(rng: Random, key: int) -> Row:
        return max(1, key - rng.randint(0, 3)), skewed(rng, 5000, 3), rng.randint(1, 5)

    def event(rng: Random, key: int) -> Row:
        kind = rng.choices(["view", "click", "buy", "refund"], [8000, 1800, 195, 5])[0]
        return (
            skewed(rng, users, 2),
            row_timestamp(key, users),
            json.dumps({"kind": kind, "page": rng.randint(1, 300)}),
        )

    def product(rng: Random, key: int) -> Row:
        return skewed(rng, 50, 2), f"product {key}", price(rng, 20000)

    def table(name: str, count: int, row: Callable[[Random, int], Row], *columns: str) -> Table:
        declared = ", ".join(f"{column} NOT NULL" for column in columns)
        return Table(name, f"id bigint PRIMARY KEY, {declared}", partial(csv_chunks, name, count, row))

    money, time = "numeric(10, 2)", "timestamptz"
    of_orders = ("user_id bigint", "shop_id bigint", "courier_id bigint", "status text", f"total {money}")
    tables = [
        table("regions", 20, lambda _, key: (f"region {key}",), "name text"),
        table("categories", 50, lambda _, key: (f"category {key}",), "name text"),
        table("shops", 200, lambda _, key: (f"shop {key}",), "name text"),
        table("products", 5000, product, "category_id bigint", "title text", f"price {money}"),
        table("users", users, user, "region_id bigint", "email text", "name text"),
        table("orders", orders, order, *of_orders, f"created_at {time}"),
        table("items", orders, item, "order_id bigint", "product_id bigint", "quantity int"),
        table("events", users, event, "user_id bigint", f"at {time}", "payload jsonb"),
    ]
    return Suite(tables, DEFINITIONS, QUERIES)
