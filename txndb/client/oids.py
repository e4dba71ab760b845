"""The OIDs of built-in types, which are the same in every database."""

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

TYPE_OIDS: Final = {
    name: oid
    for oid, names in {
        **{
            16: "bool,boolean",
            17: "bytea",
            2950: "uuid",
            114: "json",
            3802: "jsonb",
            650: "cidr",
            869: "inet",
        },
        **{
            21: "int2,smallint",
            23: "int4,int,integer",
            20: "int8,bigint",
            26: "oid",
            1700: "numeric,decimal",
        },
        **{700: "float4,real", 701: "float8,double precision", 1560: "bit", 1562: "varbit,bit varying"},
        **{19: "name", 25: "text", 1042: "bpchar,character", 1043: "varchar,character varying"},
        **{
            1082: "date",
            1083: "time,time without time zone",
            1266: "timetz,time with time zone",
            1186: "interval",
        },
        **{1114: "timestamp,timestamp without time zone", 1184: "timestamptz,timestamp with time zone"},
        **{3904: "int4range", 3926: "int8range", 3906: "numrange", 3912: "daterange"},
        **{3908: "tsrange", 3910: "tstzrange"},
    }.items()
    for name in names.split(",")
}
"""Maps the names of the types in `ARRAY_OF` to their OIDs."""
