"""Views: their queries in place of their names, and the text that is kept of them.

A view's query is kept as text, with its stars written out, and looks names up where they were looked up when it was
made. So it gives the same columns whatever is added to its tables, and whoever asks.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import lru_cache
from itertools import pairwise
from typing import Final, Protocol

import msgspec

from txndb.errors import TxndbError
from txndb.lexical import IN_WORD
from txndb.sql.binder.scope import BindContext, Scope, ScopeColumn
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.descriptors import ViewDesc
from txndb.sql.catalog.names import quote_identifier
from txndb.sql.parse import ast, parse_one
from txndb.sql.parse.tokens import tokenize
from txndb.sql.plan.logical import Barrier, Logical

_TABLE: Final = re.compile(rf"table(?!{IN_WORD})", re.IGNORECASE)
_STAR: Final = re.compile(r'(?:"(?:[^"]|"")*"|[^*"])*\*')


class QueryBinder(Protocol):
    """What this needs of the query binder."""

    st: BindContext

    def bind_query(self, query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]:
        """Bind a query."""


@lru_cache(maxsize=1024)
def query_of_view(text: str) -> ast.Query:
    """The syntax of a view's text."""
    query = parse_one(text)
    assert isinstance(query, ast.Query)
    return query


def bind_view(binder: QueryBinder, view: ViewDesc) -> Logical:
    """The view's rows."""
    st = binder.st
    with inside_view(st, view):
        plan = binder.bind_query(query_of_view(view.query), Scope())[0]
    return Barrier(plan.columns, plan) if view.is_set("security_barrier") else plan


def inside_view(st: BindContext, view: ViewDesc) -> AbstractContextManager[None]:
    """Names mean what they meant to who made the view, and its owner's rights count."""
    return inside_text(st, view.search_path, view.uses, st.demands.inside(view))


@contextmanager
def inside_text(
    st: BindContext, path: tuple[str, ...], uses: tuple[int, ...], authority: AclChecker
) -> Iterator[None]:
    """Bind what the catalogue keeps, apart from the names of the statement."""
    saved = st.ctes, st.info, st.variables, st.mentions, st.stars
    outer = st.demands.authority, st.demands.kept_uses
    st.demands.authority, st.demands.kept_uses = authority, uses
    st.ctes, st.info = [], msgspec.structs.replace(st.info, search_path=path)
    st.variables = st.mentions = st.stars = None
    try:
        yield
    except TxndbError as error:
        error.position = 0  # it is in nobody's statement
        raise
    finally:
        st.ctes, st.info, st.variables, st.mentions, st.stars = saved
        st.demands.authority, st.demands.kept_uses = outer


def star_text(columns: list[ScopeColumn]) -> str:
    """What a star stands for, written out."""
    names = [(c.table, c.name) for c in columns]
    return ", ".join(
        f"{quote_identifier(table)}.{quote_identifier(name)}" if table else quote_identifier(name)
        for table, name in names
    )


def without_stars(text: str, start: int, stars: dict[int, str]) -> str:
    """A query's text with its stars written out; `stars` by their positions in the statement, in which the text begins
    at offset `start`."""
    ends = {token.start: token.end for token in tokenize(text) if token.kind == "STRING"}
    for position, columns in sorted(stars.items(), reverse=True):
        at = position - 1 - start
        if columns.startswith("."):
            text = text[:at] + _with_fields(text[at:], columns.split("\0"))
        elif (found := _TABLE.match(text, at)) is not None:
            text = f"{text[:at]}SELECT {columns} FROM{text[found.end() :]}"
        elif columns.startswith("'"):
            if at in ends:
                text = text[:at] + columns + text[ends[at] :]
        elif (found := _STAR.match(text, at)) is not None:
            text = text[:at] + columns + text[found.end() :]
    return text.strip()


def fields_text(names: Iterable[str]) -> str:
    """What the star of `(row).*` stands for, as `without_stars` takes it."""
    return "\0".join(f".{quote_identifier(name)}" for name in names)


def _with_fields(text: str, fields: list[str]) -> str:
    """A text that begins with `(row).*`, with the row once for each field."""
    depth = 0
    for token, following in pairwise(tokenize(text)):
        depth += (token.kind == "LPAR") - (token.kind == "RPAR")
        if not depth and (token.kind, following.kind) == ("DOT", "STAR"):
            return ", ".join(text[: token.start] + field for field in fields) + text[following.end :]
    return text
