"""The OIDs of built-in range and array types, which are the same in every database."""

from __future__ import annotations

from typing import Final

FIRST_DEFINED_OID: Final = 10000

RANGES: Final = {
    23: (3904, 4451),  # integer
    20: (3926, 4536),  # bigint
    1700: (3906, 4532),  # numeric
    1082: (3912, 4535),  # date
    1114: (3908, 4533),  # timestamp
    1184: (3910, 4534),  # timestamptz
}
"""Maps the OID of an element type to the OIDs of its range type and its multirange type."""

ARRAY_OF: Final = {
    **{16: 1000, 17: 1001, 2950: 2951},  # boolean, bytea, uuid
    **{20: 1016, 21: 1005, 23: 1007, 26: 1028, 700: 1021, 701: 1022, 1700: 1231},  # numbers
    **{18: 1002, 19: 1003, 25: 1009, 1042: 1014, 1043: 1015},  # texts
    **{1082: 1182, 1083: 1183, 1114: 1115, 1184: 1185, 1186: 1187, 1266: 1270},  # dates and times
    **{114: 199, 3802: 3807, 650: 651, 869: 1041, 1560: 1561, 1562: 1563},  # JSON, networks, bits
    **{single: single + 1 for single, _ in RANGES.values()},
}
"""Maps an element type to its array type. Other arrays are looked up in the catalog."""
