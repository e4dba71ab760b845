"""CREATE TABLE AS and SELECT INTO take bind parameters."""

from __future__ import annotations

from contextlib import closing

import pytest

import txndb


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize(
    "sql", ["CREATE TABLE c AS SELECT %s a, 1 + %s b, %s::date d", "SELECT %s a, 1 + %s b, %s::date d INTO c"]
)
def test_create_table_as_stores_the_values_of_bind_parameters(sql, autocommit):
    with closing(txndb.connect(":memory:", autocommit=autocommit)) as connection:
        connection.execute(sql, (5, "6", None))
        assert connection.execute("TABLE c").fetchall() == [(5, 7, None)]
