"""Tests of NumPy's scalars as parameters."""

from datetime import date, datetime, timedelta
from decimal import Decimal

import numpy as np
import pytest

import txndb


def test_numpy_scalars_are_sent_as_their_python_equivalents(embedded):
    with embedded() as conn:
        for value, expected in [
            (np.bool_(True), True),
            (np.int8(-3), -3),
            (np.uint64(2**64 - 1), Decimal(2**64 - 1)),
            (np.float32(0.1), 0.1),
            (np.float16("inf"), float("inf")),
            (np.longdouble(0.5), 0.5),
            ([np.int64(1), np.int64(2**40)], [1, 2**40]),
            (np.datetime64("2020-02-03"), date(2020, 2, 3)),
            (np.datetime64("2020-02-03T04:05", "ns"), datetime(2020, 2, 3, 4, 5)),
            (np.datetime64("NaT", "ns"), None),
            (np.timedelta64(5000, "ns"), timedelta(microseconds=5)),
        ]:
            assert repr(conn.execute("SELECT %s", (value,)).fetchone()) == repr((expected,))
        for value in (np.complex64(1), np.timedelta64(1, "M"), np.datetime64("20000-01-01")):
            with pytest.raises(txndb.DatabaseError):
                conn.execute("SELECT %s", (value,))
