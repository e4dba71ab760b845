"""The recipes with which the recovery guide begins run as written."""

import re
from pathlib import Path

from tests.support.backup.databases import code, rows
from tests.support.backup.databases import one as one

GUIDE = Path(__file__).parents[2] / "docs/guides/recovery.md"
TIME = re.compile(r"(?<=AS OF SYSTEM TIME ')[^']+")
SHOP = """
    CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers VALUES (1);
    CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer int REFERENCES customers);
    INSERT INTO orders (customer) VALUES (1), (1)"""


def recipe(number, title):
    section = GUIDE.read_text("utf-8").split("\n## ")[number]
    assert section.startswith(title)
    return re.findall(r"```sql\n(.*?)```", section, re.DOTALL)


def test_the_recipe_for_a_wrong_delete(one):
    one.execute(SHOP)
    [(before,)] = rows(one, "SELECT clock_timestamp()::text")
    count, insert = (TIME.sub(before, sql) for sql in recipe(1, "A wrong DELETE"))
    one.execute("DELETE FROM orders WHERE id = 1; UPDATE orders SET customer = NULL")
    assert rows(one, count) == [(2,)]
    one.execute(insert)
    assert rows(one, "TABLE orders") == [(1, 1), (2, None)]


def test_the_recipe_for_a_wrong_drop(one):
    one.execute(SHOP)
    one.execute("DROP TABLE orders")
    find, restore = recipe(2, "A wrong DROP")
    [(*_, restore_time)] = rows(one, find)
    one.execute(TIME.sub(restore_time, restore))
    assert rows(one, "TABLE orders") == [(1, 1), (2, 1)]
    assert code(one, "DELETE FROM customers") == "23503"
