"""The SQL parser.

`tokens` splits text into tokens, and `parser` turns them into the syntax trees of `ast`. `normalize` computes a
statement's plan cache key from its text.
"""

from __future__ import annotations

from txndb.sql.parse.normalize import Normalized, normalize
from txndb.sql.parse.parser import parse, parse_one
from txndb.sql.parse.tokens import Token, is_complete, scan, split_statements, tokenize

__all__ = [
    "Normalized",
    "Token",
    "is_complete",
    "normalize",
    "parse",
    "parse_one",
    "scan",
    "split_statements",
    "tokenize",
]
