"""A NATURAL JOIN in a view, a policy or an unquoted function body is kept as JOIN … USING, as in PostgreSQL.

Else it would come to join by every column that is added to both sides, and silently lose rows.
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.sql.catalog.descriptors import Descriptor, TableDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.mentions import KeptText, kept_texts, mentions_in
from txndb.sql.parse import ast
from txndb.sql.parse.tokens import end_before, tokenize
from txndb.sql.types.text.strings import quote_ident


def write_out_natural_joins(c: DdlContext, owners: Iterable[Descriptor]) -> None:
    """In the texts of these objects, by the columns of now."""
    for owner in list(owners):
        has_no_query = isinstance(owner, TableDesc) and not (owner.query or owner.policies)
        if has_no_query or getattr(owner, "database_id", 0) != c.info.database_id:
            continue
        for kept in kept_texts(owner):
            if "natural" in kept.text.lower():
                joins = [node for _, node in mentions_in(c, c.catalog, kept) if isinstance(node, ast.Join)]
                if joins:
                    kept.put(c, _with_using(kept, joins))


def _with_using(kept: KeptText, joins: list[ast.Join]) -> str:
    sql = kept.prefix + kept.text
    tokens = tokenize(sql)
    changes: dict[tuple[int, int], str] = {}
    for join in joins:
        at = max(
            at for at, token in enumerate(tokens) if token.kind == "NATURAL" and token.start < join.right.pos
        )
        changes[tokens[at].start, tokens[at + 1].start] = ""
        end = end_before(tokens, join.end)
        changes[end, end] = (
            f" USING ({', '.join(map(quote_ident, join.using))})" if join.using else " ON (true)"
        )
    for (start, end), new in sorted(changes.items(), reverse=True):
        sql = sql[:start] + new + sql[end:]
    return sql.removeprefix(kept.prefix)
