"""The recipes with which the recovery guide begins run as written."""

import re
from pathlib import Path

import pytest

import txndb
from tests.support.backup.databases import code, rows
from tests.support.backup.databases import one as one

GUIDE = Path(__file__).parents[2] / "docs/guides/recovery.md"
TIME = re.compile(r"(?<=AS OF SYSTEM TIME ')[^']+")
SHOP = """
    CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers VALUES (1);
    CREATE TABLE orders (
        id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer int REFERENCES customers,
        net int, gross int GENERATED ALWAYS AS (net * 2) STORED
    );
    CREATE TABLE parcels (id int PRIMARY KEY, order_id int REFERENCES orders ON DELETE SET NULL);
    INSERT INTO orders (customer, net) VALUES (1, 5), (1, 6); INSERT INTO parcels VALUES (1, 1), (2, 1), (3, NULL)"""


def recipe(number, title):
    section = GUIDE.read_text("utf-8").split("\n## ")[number]
    assert section.startswith(title)
    return re.findall(r"```sql\n(.*?)```", section, re.DOTALL)


def test_the_recipe_for_a_wrong_delete(one):
    one.execute(SHOP)
    find, insert, list_keys, relink = recipe(1, "A wrong DELETE")
    [(before,)] = rows(one, "SELECT clock_timestamp()")
    one.execute("DELETE FROM orders WHERE id = 1; UPDATE orders SET customer = NULL")
    one.execute("UPDATE parcels SET order_id = 2 WHERE id = 2")
    [(time, count)] = rows(one, TIME.sub(str(before), find))
    assert time < before and count == 2
    one.execute(TIME.sub(str(before), insert))
    assert rows(one, "TABLE orders") == [(1, 1, 5, 10), (2, None, 6, 12)]
    assert rows(one, list_keys) == [
        ("parcels", "FOREIGN KEY (order_id) REFERENCES orders(id) ON DELETE SET NULL")
    ]
    one.execute(TIME.sub(str(before), relink))
    assert rows(one, "TABLE parcels") == [(1, 1), (2, 2), (3, None)]


@pytest.mark.slow
def test_the_recipe_for_a_wrong_update_keeps_later_changes(one):
    one.execute(SHOP + "; INSERT INTO orders (customer, net) VALUES (1, 7), (1, 8)")
    [(before,)] = rows(one, "SELECT clock_timestamp()")
    find, repair = (text.replace("2026-12-24 17:59+01", str(before)) for text in recipe(2, "A wrong UPDATE"))
    one.execute("UPDATE orders SET net = 0")
    one.execute("UPDATE orders SET customer = NULL WHERE id = 2")
    one.execute("UPDATE orders SET net = 9 WHERE id IN (3, 4)")
    one.execute("UPDATE orders SET net = 0 WHERE id = 4")
    (time, count), *_ = rows(one, find)
    assert count == 4
    one.execute(repair.replace("2026-12-24 18:00:07.250311+01", str(time)))
    assert rows(one, "SELECT customer, net FROM orders ORDER BY id") == [(1, 5), (None, 6), (1, 9), (1, 0)]


def test_other_spellings_of_a_time_work_or_get_a_hint(one):
    assert rows(one, "SELECT 1 AS OF SYSTEM TIME '1 microsecond ago'") == [(1,)]
    for time in ("now() - interval '10 seconds'", "'10 minutes'"):
        with pytest.raises(txndb.Error) as raised:
            one.execute(f"SELECT 1 AS OF SYSTEM TIME {time}")
        assert "'-10m'" in raised.value.hint


def test_the_recipe_for_a_wrong_drop(one):
    one.execute(SHOP)
    one.execute("DROP TABLE orders CASCADE")
    find, restore = recipe(3, "A wrong DROP")
    [(*_, restore_time)] = rows(one, find)
    one.execute(TIME.sub(restore_time, restore))
    assert rows(one, "TABLE orders") == [(1, 1, 5, 10), (2, 1, 6, 12)]
    assert code(one, "INSERT INTO parcels VALUES (4, 9)") == "23503"
    assert code(one, "DELETE FROM customers") == "23503"
