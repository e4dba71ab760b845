"""The SQL type system: types, the text and binary forms of their values, and casts.

Semantics and errors are those of PostgreSQL 18. `core` lists the types and how their values are represented; `textio`
and `binio` have the wire formats. This layer knows no catalog and no clock: whatever depends on the session comes in an
`EvalContext`.
"""

from __future__ import annotations

from txndb.sql.types.binio import binary_decoder, binary_encoder
from txndb.sql.types.casts import Cast, can_coerce, cannot_cast, find_cast
from txndb.sql.types.context import DEFAULT_CONTEXT, EvalContext, Names
from txndb.sql.types.core import (
    SqlType,
    all_types,
    array_of,
    element_of,
    find_type,
    format_type,
    lookup_type,
    type_by_oid,
    typmod_applier,
)
from txndb.sql.types.datetime.interval import Interval
from txndb.sql.types.ordering import group_key, sort_key
from txndb.sql.types.runtime import RUNTIME
from txndb.sql.types.textio import (
    format_text,
    parse_text,
    text_decoder,
    text_encoder,
    text_formatter,
    text_parser,
)

__all__ = [
    "DEFAULT_CONTEXT",
    "RUNTIME",
    "Cast",
    "EvalContext",
    "Interval",
    "Names",
    "SqlType",
    "all_types",
    "array_of",
    "binary_decoder",
    "binary_encoder",
    "can_coerce",
    "cannot_cast",
    "element_of",
    "find_cast",
    "find_type",
    "format_text",
    "format_type",
    "group_key",
    "lookup_type",
    "parse_text",
    "sort_key",
    "text_decoder",
    "text_encoder",
    "text_formatter",
    "text_parser",
    "type_by_oid",
    "typmod_applier",
]
