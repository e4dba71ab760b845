"""The five transactions of TPC-C (2.4 to 2.8), with one statement for each row, as an ORM would send them.

They are correct at READ COMMITTED too, because each row is changed relative to its current value.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Final, NamedTuple

from txndb.tools.bench_client import Client
from txndb.tools.tpcc.colocation import Router
from txndb.tools.tpcc.inputs import DISTRICTS, Inputs, Scale

_DISTRICT: Final = "d_w_id = $1 AND d_id = $2"
_CUSTOMER: Final = "c_w_id = $1 AND c_d_id = $2 AND c_id = $3"
_LINES: Final = "ol_w_id = $1 AND ol_d_id = $2 AND ol_o_id = $3"
_NOW: Final = "CAST(CURRENT_TIMESTAMP AS timestamp)"
"""This means LOCALTIMESTAMP, which CockroachDB 19.2 lacks."""
_TAKE_STOCK: Final = """UPDATE bench_stock
    SET s_quantity = s_quantity - $3 + CASE WHEN s_quantity - $3 >= 10 THEN 0 ELSE 91 END,
        s_ytd = s_ytd + $3, s_order_cnt = s_order_cnt + 1, s_remote_cnt = s_remote_cnt + $4
    WHERE s_w_id = $1 AND s_i_id = $2 RETURNING s_dist_{:02}, s_quantity, s_data"""
_STATEMENTS: Final = {
    "warehouse_tax": "SELECT w_tax FROM bench_warehouse WHERE w_id = $1",
    "take_order_id": f"""UPDATE bench_district SET d_next_o_id = d_next_o_id + 1 WHERE {_DISTRICT}
        RETURNING d_next_o_id - 1, d_tax""",
    "discount": f"SELECT c_discount, c_last, c_credit FROM bench_customer WHERE {_CUSTOMER}",
    "add_order": f"INSERT INTO bench_order VALUES ($1, $2, $3, $4, {_NOW}, NULL, $5, $6)",
    "add_new_order": "INSERT INTO bench_new_order VALUES ($1, $2, $3)",
    "price": "SELECT i_price, i_name, i_data FROM bench_item WHERE i_id = $1",
    **{f"take_stock_{district}": _TAKE_STOCK.format(district) for district in range(1, DISTRICTS + 1)},
    "add_line": "INSERT INTO bench_order_line VALUES ($1, $2, $3, $4, $5, $6, NULL, $7, $8, $9)",
    "pay_warehouse": """UPDATE bench_warehouse SET w_ytd = w_ytd + $2 WHERE w_id = $1
        RETURNING w_name, w_street_1, w_street_2, w_city, w_state, w_zip""",
    "pay_district": f"""UPDATE bench_district SET d_ytd = d_ytd + $3 WHERE {_DISTRICT}
        RETURNING d_name, d_street_1, d_street_2, d_city, d_state, d_zip""",
    "by_name": "SELECT c_id FROM bench_customer WHERE c_w_id = $1 AND c_d_id = $2 AND c_last = $3 ORDER BY c_first",
    "pay_customer": f"""UPDATE bench_customer
        SET c_balance = c_balance - $4, c_ytd_payment = c_ytd_payment + $4, c_payment_cnt = c_payment_cnt + 1
        WHERE {_CUSTOMER} RETURNING c_credit, c_first, c_middle, c_last, c_street_1, c_street_2, c_city, c_state,
            c_zip, c_phone, c_since, c_credit_lim, c_discount, c_balance""",
    "note_bad_credit": f"""UPDATE bench_customer SET c_data = left($4 || c_data, 500) WHERE {_CUSTOMER}
        RETURNING left(c_data, 200)""",
    "add_history": f"INSERT INTO bench_payment_history VALUES ($1, $2, $3, $4, $5, {_NOW}, $6, $7)",
    "balance": f"SELECT c_balance, c_first, c_middle, c_last FROM bench_customer WHERE {_CUSTOMER}",
    "last_order": """SELECT o_id, o_entry_d, o_carrier_id FROM bench_order
        WHERE o_w_id = $1 AND o_d_id = $2 AND o_c_id = $3 ORDER BY o_id DESC LIMIT 1""",
    "lines": f"""SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM bench_order_line
        WHERE {_LINES}""",
    "oldest_new_order": """SELECT no_o_id FROM bench_new_order WHERE no_w_id = $1 AND no_d_id = $2
        ORDER BY no_o_id LIMIT 1 FOR UPDATE""",
    "remove_new_order": "DELETE FROM bench_new_order WHERE no_w_id = $1 AND no_d_id = $2 AND no_o_id = $3",
    "set_carrier": """UPDATE bench_order SET o_carrier_id = $4 WHERE o_w_id = $1 AND o_d_id = $2 AND o_id = $3
        RETURNING o_c_id""",
    "deliver_lines": f"UPDATE bench_order_line SET ol_delivery_d = {_NOW} WHERE {_LINES} RETURNING ol_amount",
    "charge": f"""UPDATE bench_customer SET c_balance = c_balance + $4, c_delivery_cnt = c_delivery_cnt + 1
        WHERE {_CUSTOMER}""",
    "next_order_id": f"SELECT d_next_o_id FROM bench_district WHERE {_DISTRICT}",
    "low_stock": """SELECT count(DISTINCT s_i_id) FROM bench_order_line JOIN bench_stock ON s_i_id = ol_i_id
        WHERE ol_w_id = $1 AND ol_d_id = $2 AND ol_o_id >= $3 - 20 AND ol_o_id < $3 AND s_w_id = $1
            AND s_quantity < $4""",
}

District = tuple[int, int]
"""The numbers of a warehouse and of one of its districts."""


class Line(NamedTuple):
    item: int
    supplier: int
    quantity: int


class Terminal:
    """One client, which belongs to one warehouse."""

    def __init__(self, client: Client, scale: Scale, router: Router) -> None:
        self._client = client
        self._router = router if router.prepare(client) else None
        self._fetch = client.fetch_column
        self._scale = scale
        self._draw = Inputs(client.rand, scale)
        self._warehouse = client.number % scale.warehouses + 1
        self._unfinished: Callable[[], None] | None = None
        self._error_count = 0
        for name, sql in _STATEMENTS.items():
            client.prepare(name, sql)

    def run(self) -> None:
        """Run the next transaction. After a serialization failure, that is the same one, so the mix is kept."""
        if self._unfinished is None or self._client.errors > self._error_count:
            if self._router is not None:
                self._router.route(self._client, self._warehouse)
            self._unfinished = self._choose()
            self._error_count = self._client.errors
        self._unfinished()
        self._unfinished = None

    def _choose(self) -> Callable[[], None]:
        """Draw a transaction (5.2.3) and its input."""
        draw = self._draw
        home = self._warehouse
        district = (home, draw.district())
        percentile = draw.between(1, 100)
        if percentile <= 45:
            return partial(self._new_order, district, draw.customer(), self._choose_lines())
        customer = draw.last_name() if draw.chance(60) else draw.customer()
        if percentile <= 88:
            residence = (draw.other_warehouse(home), draw.district()) if draw.chance(15) else district
            return partial(self._payment, district, residence, customer, draw.money(100, 500_000))
        if percentile <= 92:
            return partial(self._order_status, district, customer)
        if percentile <= 96:
            return partial(self._delivery, draw.between(1, 10))
        own_district = (home, self._client.number // self._scale.warehouses % DISTRICTS + 1)
        return partial(self._stock_level, own_district, draw.between(10, 20))

    def _choose_lines(self) -> list[Line]:
        """Draw the lines of an order. They are sorted, so that two orders cannot deadlock over their stock."""
        draw = self._draw
        home = self._warehouse
        lines = sorted(
            Line(draw.item(), draw.other_warehouse(home) if draw.chance(1) else home, draw.between(1, 10))
            for _ in range(draw.between(5, 15))
        )
        if draw.chance(1):  # This order names an unknown item, and is rolled back (2.4.1.4).
            lines[-1] = lines[-1]._replace(item=self._scale.items + 1)
        return lines

    def _new_order(self, district: District, customer: int, lines: list[Line]) -> None:
        client = self._client
        home, district_number = district
        client.simple(b"BEGIN")
        client.run(b"warehouse_tax", home)
        (order,) = self._fetch(b"take_order_id", *district)
        client.run(b"discount", *district, customer)
        is_local = all(line.supplier == home for line in lines)
        client.run(b"add_order", *district, order, customer, len(lines), int(is_local))
        client.run(b"add_new_order", *district, order)
        take_stock = b"take_stock_%d" % district_number
        for number, (item, supplier, quantity) in enumerate(lines, 1):
            prices = self._fetch(b"price", item)
            if not prices:
                client.simple(b"ROLLBACK")
                return
            (info,) = self._fetch(take_stock, supplier, item, quantity, int(supplier != home))
            amount = str(quantity * Decimal(prices[0]))
            client.run(b"add_line", *district, order, number, item, supplier, quantity, amount, info)
        client.simple(b"COMMIT")

    def _find_customer(self, district: District, customer: int | str) -> int:
        """Return the number of a customer. For a last name, that is the middle one by first name (2.5.2.2)."""
        if isinstance(customer, int):
            return customer
        numbers = self._fetch(b"by_name", *district, customer)
        return int(numbers[(len(numbers) - 1) // 2])

    def _payment(self, district: District, residence: District, customer: int | str, amount: str) -> None:
        client = self._client
        client.simple(b"BEGIN")
        (warehouse_name,) = self._fetch(b"pay_warehouse", self._warehouse, amount)
        (district_name,) = self._fetch(b"pay_district", *district, amount)
        payer = (*residence, self._find_customer(residence, customer))
        if self._fetch(b"pay_customer", *payer, amount) == ["BC"]:
            client.run(b"note_bad_credit", *payer, f"{payer} {district} {amount} ")
        client.run(b"add_history", *payer, *district, amount, f"{warehouse_name}    {district_name}")
        client.simple(b"COMMIT")

    def _order_status(self, district: District, customer: int | str) -> None:
        client = self._client
        client.simple(b"BEGIN READ ONLY")
        number = self._find_customer(district, customer)
        client.run(b"balance", *district, number)
        (order,) = self._fetch(b"last_order", *district, number)
        client.run(b"lines", *district, order)
        client.simple(b"COMMIT")

    def _delivery(self, carrier: int) -> None:
        client = self._client
        client.simple(b"BEGIN")
        for number in range(1, DISTRICTS + 1):
            district = (self._warehouse, number)
            for order in self._fetch(b"oldest_new_order", *district):
                client.run(b"remove_new_order", *district, order)
                (customer,) = self._fetch(b"set_carrier", *district, order, carrier)
                total = sum(map(Decimal, self._fetch(b"deliver_lines", *district, order)))
                client.run(b"charge", *district, customer, str(total))
        client.simple(b"COMMIT")

    def _stock_level(self, district: District, threshold: int) -> None:
        client = self._client
        client.simple(b"BEGIN READ ONLY")
        (next_order,) = self._fetch(b"next_order_id", *district)
        client.run(b"low_stock", *district, next_order, threshold)
        client.simple(b"COMMIT")
