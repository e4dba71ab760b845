"""The twelve consistency conditions of TPC-C (3.3.2)."""

from __future__ import annotations

from typing import Final

from txndb.tools.connections import BenchConnection
from txndb.tools.tpcc.inputs import Scale

_ORDER_LINES: Final = (
    "bench_order JOIN bench_order_line ON (ol_w_id, ol_d_id, ol_o_id) = (o_w_id, o_d_id, o_id)"
)
_DELIVERED: Final = (
    f"SELECT o_w_id, o_d_id, o_c_id, -ol_amount FROM {_ORDER_LINES} WHERE ol_delivery_d IS NOT NULL"
)


def _unbalanced(*queries: str) -> str:
    """Return a query for the groups whose amounts do not add up to zero.

    Each of `queries` returns a warehouse, a district, an order or customer, and an amount. Zero stands for any.
    """
    return f"""SELECT FROM ({" UNION ALL ".join(queries)}) AS amounts (warehouse, district, id, amount)
        GROUP BY warehouse, district, id HAVING sum(amount) <> 0"""


def _violations(scale: Scale) -> list[str]:
    """Return, for each condition in order, a query for the rows that violate it."""
    warehouse_totals = "SELECT w_id, 0, 0, w_ytd FROM bench_warehouse"
    return [
        _unbalanced(warehouse_totals, "SELECT d_w_id, 0, 0, -d_ytd FROM bench_district"),
        """SELECT FROM bench_district
        WHERE d_next_o_id - 1 IS DISTINCT FROM
                (SELECT max(o_id) FROM bench_order WHERE o_w_id = d_w_id AND o_d_id = d_id)
            OR d_next_o_id - 1 <> (SELECT max(no_o_id) FROM bench_new_order WHERE no_w_id = d_w_id AND no_d_id = d_id)
        """,
        "SELECT FROM bench_new_order GROUP BY no_w_id, no_d_id HAVING max(no_o_id) - min(no_o_id) + 1 <> count(*)",
        _unbalanced(
            "SELECT o_w_id, o_d_id, 0, o_ol_cnt FROM bench_order",
            "SELECT ol_w_id, ol_d_id, 0, -1 FROM bench_order_line",
        ),
        _unbalanced(
            "SELECT o_w_id, o_d_id, o_id, 1 FROM bench_order WHERE o_carrier_id IS NULL",
            "SELECT no_w_id, no_d_id, no_o_id, -1 FROM bench_new_order",
        ),
        _unbalanced(
            "SELECT o_w_id, o_d_id, o_id, o_ol_cnt FROM bench_order",
            "SELECT ol_w_id, ol_d_id, ol_o_id, -1 FROM bench_order_line",
        ),
        f"SELECT FROM {_ORDER_LINES} WHERE (ol_delivery_d IS NULL) <> (o_carrier_id IS NULL)",
        _unbalanced(warehouse_totals, "SELECT h_w_id, 0, 0, -h_amount FROM bench_payment_history"),
        _unbalanced(
            "SELECT d_w_id, d_id, 0, d_ytd FROM bench_district",
            "SELECT h_w_id, h_d_id, 0, -h_amount FROM bench_payment_history",
        ),
        _unbalanced(
            "SELECT c_w_id, c_d_id, c_id, c_balance FROM bench_customer",
            "SELECT h_c_w_id, h_c_d_id, h_c_id, h_amount FROM bench_payment_history",
            _DELIVERED,
        ),
        # As specified, condition 11 holds only before the first delivery. The deliveries are therefore subtracted.
        _unbalanced(
            "SELECT o_w_id, o_d_id, 0, 1 FROM bench_order",
            "SELECT no_w_id, no_d_id, 0, -1 FROM bench_new_order",
            f"SELECT d_w_id, d_id, 0, -{scale.delivered_orders} FROM bench_district",
            "SELECT c_w_id, c_d_id, 0, -c_delivery_cnt FROM bench_customer",
        ),
        _unbalanced("SELECT c_w_id, c_d_id, c_id, c_balance + c_ytd_payment FROM bench_customer", _DELIVERED),
    ]


def violated_conditions(connection: BenchConnection, scale: Scale) -> list[int]:
    """Return the numbers of the conditions that the database violates."""
    violated = []
    for number, query in enumerate(_violations(scale), 1):
        connection.prepare(b"", query.encode())
        if connection.run(b"", []):
            violated.append(number)
    return violated
