"""The example in `docs/guides/testing-your-application.md`. The last test checks that the page matches this file."""

from __future__ import annotations

from pathlib import Path

import pytest

from txndb.client import Connection, run_transaction
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

# The application: an order takes an item from the stock, charges the customer and is recorded.


def place_order(connection: Connection, order: int) -> None:
    def work(txn: Connection) -> None:
        stock = txn.execute("SELECT count FROM stock WHERE item = 'tea'").fetchall()[0][0]
        if stock == 0:
            raise LookupError("sold out")
        txn.execute("UPDATE stock SET count = count - 1 WHERE item = 'tea'")
        txn.execute("UPDATE customer SET balance = balance - 5 WHERE id = 1")
        txn.execute("INSERT INTO orders VALUES (%s, 'tea')", (order,))

    run_transaction(connection, work)


STATEMENTS = 5  # four statements plus COMMIT


@pytest.fixture
def shop(txndb_world: SimulatedCluster) -> SimulatedCluster:
    with txndb_world.connect(autocommit=True) as connection:
        connection.execute("CREATE TABLE stock (item TEXT PRIMARY KEY, count INT CHECK (count >= 0))")
        connection.execute("CREATE TABLE customer (id INT PRIMARY KEY, balance INT)")
        connection.execute("CREATE TABLE orders (id INT PRIMARY KEY, item TEXT)")
        connection.execute("INSERT INTO stock VALUES ('tea', 3)")
        connection.execute("INSERT INTO customer VALUES (1, 100)")
    return txndb_world


def shop_totals(shop: SimulatedCluster) -> tuple[int, int, int]:
    """Return the stock, the customer's balance and the number of orders."""
    sql = "SELECT (SELECT count FROM stock), (SELECT balance FROM customer), (SELECT count(*) FROM orders)"
    with shop.connect(autocommit=True) as connection:
        left, money, orders = connection.execute(sql).fetchall()[0]
    return left, money, orders


# --- shown from here
@pytest.mark.parametrize("failing", range(1, STATEMENTS + 1))
def test_order_is_placed_once_despite_retry_errors(shop: SimulatedCluster, failing: int) -> None:
    """The transaction fails twice with 40001 at statement `failing`, and then commits."""
    plan = shop.force_retry_errors(2, at=failing)
    place_order(shop.connect(), 1)
    assert plan.fired == 2
    assert shop_totals(shop) == (2, 95, 1)


# --- to here


@pytest.mark.parametrize("node", [1, 2, 3])
def test_an_order_survives_the_loss_of_any_node(shop: SimulatedCluster, node: int) -> None:
    """After any one node crashes, the next order commits on the remaining nodes."""
    connection = shop.connect(node)
    place_order(connection, 1)
    shop.crash(node)
    place_order(connection, 2)
    shop.restart(node)
    assert shop_totals(shop) == (1, 90, 2)


def test_order_for_a_sold_out_item_fails(shop: SimulatedCluster) -> None:
    connection = shop.connect()
    for order in range(3):
        place_order(connection, order)
    with pytest.raises(LookupError):
        place_order(connection, 3)
    assert shop_totals(shop) == (0, 85, 3)


@pytest.mark.quick
def test_guide_shows_the_same_code_as_this_file() -> None:
    text = Path(__file__).read_text()
    shown = text.partition("# --- shown from here\n")[2].partition("\n\n# --- to here")[0]
    page = (Path(__file__).parents[2] / "docs/guides/testing-your-application.md").read_text()
    assert shown.strip() in page, "docs/guides/testing-your-application.md differs from this file"
