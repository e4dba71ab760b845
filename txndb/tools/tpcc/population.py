"""Creates the tables of TPC-C (1.3) and fills them (4.3)."""

from __future__ import annotations

import random
from datetime import UTC, datetime
from typing import Final

from txndb.tools.bench_client import create, fill
from txndb.tools.connections import BenchConnection
from txndb.tools.tpcc.colocation import GROUP, ITEM_TABLESPACE, create_group
from txndb.tools.tpcc.inputs import DISTRICTS, NAME_OFFSET_AT_LOAD, Inputs, Scale, last_name

_NULL: Final = r"\N"
_ADDRESS: Final = """{0}_street_1 varchar(20), {0}_street_2 varchar(20), {0}_city varchar(20), {0}_state char(2),
    {0}_zip char(9)"""
_DISTRICT_INFOS: Final = ", ".join(f"s_dist_{district:02} char(24)" for district in range(1, DISTRICTS + 1))
TABLES: Final = {
    "bench_item": "i_id int PRIMARY KEY, i_im_id int, i_name varchar(24), i_price numeric(5, 2), i_data varchar(50)",
    "bench_warehouse": f"""w_id int PRIMARY KEY, w_name varchar(10), {_ADDRESS.format("w")}, w_tax numeric(4, 4),
        w_ytd numeric(12, 2)""",
    "bench_stock": f"""s_w_id int REFERENCES bench_warehouse, s_i_id int REFERENCES bench_item, s_quantity int,
        {_DISTRICT_INFOS}, s_ytd int, s_order_cnt int, s_remote_cnt int, s_data varchar(50),
        PRIMARY KEY (s_w_id, s_i_id)""",
    "bench_district": f"""d_w_id int REFERENCES bench_warehouse, d_id int, d_name varchar(10), {_ADDRESS.format("d")},
        d_tax numeric(4, 4), d_ytd numeric(12, 2), d_next_o_id int, PRIMARY KEY (d_w_id, d_id)""",
    "bench_customer": f"""c_w_id int, c_d_id int, c_id int, c_first varchar(16), c_middle char(2), c_last varchar(16),
        {_ADDRESS.format("c")}, c_phone char(16), c_since timestamp, c_credit char(2), c_credit_lim numeric(12, 2),
        c_discount numeric(4, 4), c_balance numeric(12, 2), c_ytd_payment numeric(12, 2), c_payment_cnt int,
        c_delivery_cnt int, c_data varchar(500),
        PRIMARY KEY (c_w_id, c_d_id, c_id), FOREIGN KEY (c_w_id, c_d_id) REFERENCES bench_district""",
    "bench_payment_history": """h_c_w_id int, h_c_d_id int, h_c_id int, h_w_id int, h_d_id int, h_date timestamp,
        h_amount numeric(6, 2), h_data varchar(24), h_id uuid DEFAULT gen_random_uuid(), PRIMARY KEY (h_w_id, h_id),
        FOREIGN KEY (h_c_w_id, h_c_d_id, h_c_id) REFERENCES bench_customer,
        FOREIGN KEY (h_w_id, h_d_id) REFERENCES bench_district""",
    "bench_order": """o_w_id int, o_d_id int, o_id int, o_c_id int, o_entry_d timestamp, o_carrier_id int,
        o_ol_cnt int, o_all_local int,
        PRIMARY KEY (o_w_id, o_d_id, o_id), FOREIGN KEY (o_w_id, o_d_id, o_c_id) REFERENCES bench_customer""",
    "bench_new_order": """no_w_id int, no_d_id int, no_o_id int, PRIMARY KEY (no_w_id, no_d_id, no_o_id),
        FOREIGN KEY (no_w_id, no_d_id, no_o_id) REFERENCES bench_order""",
    "bench_order_line": """ol_w_id int, ol_d_id int, ol_o_id int, ol_number int, ol_i_id int, ol_supply_w_id int,
        ol_delivery_d timestamp, ol_quantity int, ol_amount numeric(6, 2), ol_dist_info char(24),
        PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number),
        FOREIGN KEY (ol_w_id, ol_d_id, ol_o_id) REFERENCES bench_order,
        FOREIGN KEY (ol_supply_w_id, ol_i_id) REFERENCES bench_stock""",
}
_INDEXES: Final = (
    "bench_customer (c_w_id, c_d_id, c_last, c_first)",
    "bench_order (o_w_id, o_d_id, o_c_id, o_id)",
)
_HISTORY: Final = (
    "bench_payment_history (h_c_w_id, h_c_d_id, h_c_id, h_w_id, h_d_id, h_date, h_amount, h_data)"
)
"""The specification gives the history no key. It has one here, so that it can be stored with its warehouse."""
_FIRST_PAYMENT: Final = 10


class Population:
    """Loads the initial database, which is the same for each run at one scale, apart from dates and history ids."""

    def __init__(self, connection: BenchConnection, scale: Scale) -> None:
        self._connection = connection
        self._scale = scale
        self._rand = random.Random(0)
        self._draw = Inputs(self._rand, scale)
        self._now = f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S}"

    def load(self) -> None:
        """Replace the tables, and analyze them."""
        self.load_without_statistics()
        self._connection.execute(f"ANALYZE {', '.join(TABLES)}".encode())

    def load_without_statistics(self) -> None:
        connection = self._connection
        draw = self._draw
        connection.execute(f"DROP TABLE IF EXISTS {', '.join(TABLES)}".encode())
        has_group = create_group(connection, self._scale.warehouses)
        for table, columns in TABLES.items():
            tablespace = ITEM_TABLESPACE if table == "bench_item" else GROUP
            create(connection, table, columns, tablespace if has_group else "")
        for index in _INDEXES:
            connection.execute(f"CREATE INDEX ON {index}".encode())
        items = [
            (item, draw.between(1, 10_000), draw.text(14, 24), draw.money(100, 10_000), draw.product_data())
            for item in range(1, self._scale.items + 1)
        ]
        fill(connection, "bench_item", items)
        for warehouse in range(1, self._scale.warehouses + 1):
            self._load_warehouse(warehouse)

    def _load_warehouse(self, warehouse: int) -> None:
        draw = self._draw
        customers = self._scale.customers
        paid = _FIRST_PAYMENT * customers
        row = (warehouse, draw.text(6, 10), *draw.address(), draw.rate(0.2), DISTRICTS * paid)
        fill(self._connection, "bench_warehouse", [row])
        stock = []
        for item in range(1, self._scale.items + 1):
            infos = [draw.text(24, 24) for _ in range(DISTRICTS)]
            stock.append((warehouse, item, draw.between(10, 100), *infos, 0, 0, 0, draw.product_data()))
        fill(self._connection, "bench_stock", stock)
        for number in range(1, DISTRICTS + 1):
            district = (warehouse, number)
            details = (draw.text(6, 10), *draw.address(), draw.rate(0.2), paid, customers + 1)
            fill(self._connection, "bench_district", [(*district, *details)])
            self._load_customers(district)
            self._load_orders(district)

    def _load_customers(self, district: tuple[int, int]) -> None:
        draw = self._draw
        customers = []
        payments = []
        for customer in range(1, self._scale.customers + 1):
            if customer <= self._scale.last_names:
                name = last_name(customer - 1)
            else:
                name = draw.last_name(NAME_OFFSET_AT_LOAD)
            person = (draw.text(8, 16), "OE", name, *draw.address(), f"{draw.between(0, 10**16 - 1):016}")
            terms = (self._now, "BC" if draw.chance(10) else "GC", 50_000, draw.rate(0.5))
            account = (-_FIRST_PAYMENT, _FIRST_PAYMENT, 1, 0, draw.text(300, 500))
            customers.append((*district, customer, *person, *terms, *account))
            payments.append((*district, customer, *district, self._now, _FIRST_PAYMENT, draw.text(12, 24)))
        fill(self._connection, "bench_customer", customers)
        fill(self._connection, _HISTORY, payments)

    def _load_orders(self, district: tuple[int, int]) -> None:
        draw = self._draw
        scale = self._scale
        warehouse, _ = district
        orders = []
        lines = []
        for order, customer in enumerate(
            self._rand.sample(range(1, scale.customers + 1), scale.customers), 1
        ):
            is_delivered = order <= scale.delivered_orders
            line_count = draw.between(5, 15)
            carrier = draw.between(1, 10) if is_delivered else _NULL
            orders.append((*district, order, customer, self._now, carrier, line_count, 1))
            for number in range(1, line_count + 1):
                date, amount = (self._now, "0") if is_delivered else (_NULL, draw.money(1, 999_999))
                item = draw.between(1, scale.items)
                lines.append((*district, order, number, item, warehouse, date, 5, amount, draw.text(24, 24)))
        fill(self._connection, "bench_order", orders)
        fill(self._connection, "bench_order_line", lines)
        fill(self._connection, "bench_new_order", [row[:3] for row in orders[scale.delivered_orders :]])
