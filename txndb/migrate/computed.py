"""Finds the columns whose values a target on txndb would compute differently than the source.

Both sides evaluate each generation expression, on a sample of the rows and on texts that expose differences of locale
and stems. No user's function runs with the privileges of the migrating role.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from txndb.client.results import Row
from txndb.migrate.database import Database, quote_identifier
from txndb.migrate.display import tracked
from txndb.migrate.values import columns_containing
from txndb.sql.types.text.strings import quote_literal
from txndb.text.statements import pieces

SAMPLED_ROWS: Final = 100
SEARCHED_ROWS_MAX: Final = 100_000
"""The sample is taken from so many rows. It prefers those with characters outside ASCII."""
SAMPLED_BYTES_MAX: Final = 20_000
_TRIED_TEXTS: Final = (
    "Évian élan Straße Ωμέγα ΟΔΟΣ Жук",
    "Zebra In India",
    "added Regeln nervöst divano munţii",
)
_GENERATED: Final = """SELECT attrelid, attname, pg_get_expr(adbin, adrelid), format_type(atttypid, atttypmod),
        pg_get_userbyid(relowner), relnamespace::regnamespace::text,
        atttypid < 16384 AND NOT EXISTS (SELECT FROM pg_depend
            WHERE (classid, objid, objsubid) IN (('pg_attrdef'::regclass, d.oid, 0), (c.tableoid, adrelid, adnum))
                AND refclassid = ANY ('{pg_proc,pg_operator,pg_type}'::regclass[]))
    FROM pg_attribute JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum) JOIN pg_class c ON c.oid = attrelid
    WHERE attgenerated <> '' AND NOT attisdropped ORDER BY attnum"""
_INPUTS: Final = """SELECT attrelid, quote_ident(attname), format_type(atttypid, atttypmod) || coalesce(
            (SELECT format(' COLLATE %%s.%%I', collnamespace::regnamespace, collname) FROM pg_collation
                WHERE oid = attcollation AND collname <> %s), ''),
        typcategory = 'S', atttypid < 16384
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attnum > 0 AND NOT attisdropped AND attgenerated = ''
        AND attrelid IN (SELECT attrelid FROM pg_attribute WHERE attgenerated <> '') ORDER BY attnum"""


class _Generated(NamedTuple):
    name: str
    expression: str
    type_name: str
    owner: str
    schema: str
    uses_only_built_ins: bool


class _Input(NamedTuple):
    quoted_name: str
    type_and_collation: str
    is_text: bool
    has_built_in_type: bool


def differently_computed(source: Database, target: Database, tables: Sequence[str]) -> list[str]:
    """Describe such columns. The target's open transaction has the schema."""
    if source.is_txndb or not target.is_txndb:
        return []
    losses = list(_unmatched_lexemes(source, target, tables))
    generated = source.rows_by_table(_GENERATED)
    plain = source.rows_by_table(_INPUTS, "default")
    for table in tracked([name for name in tables if name in generated], "Computing generated columns"):
        for column in map(_Generated._make, generated[table]):
            words = {piece.text for piece in pieces(column.expression)}
            inputs = [one for one in map(_Input._make, plain.get(table, ())) if one.quoted_name in words]
            with source.transaction(commits=False):
                examples = _examples(source, table, column, inputs)
            if examples and not _target_agrees(target, column, inputs, examples):
                losses.append(f"the values of {table}.{column.name}, which the target computes differently")
    return losses


def search_columns(source: Database, tables: Sequence[str]) -> list[str]:
    """Return the columns whose lexemes are copied instead of being generated."""
    by_type = [columns_containing(source, type_name) for type_name in ("tsvector", "tsquery")]
    return [
        f"{table}.{name}" for table in tables for columns in by_type for name, _ in columns.get(table, ())
    ]


def _unmatched_lexemes(source: Database, target: Database, tables: Sequence[str]) -> Iterator[str]:
    query = f"SELECT to_tsvector('english', {quote_literal(' '.join(_TRIED_TEXTS))})::text"
    if columns := search_columns(source, tables):
        with source.transaction(commits=False):  # The source's encoding may lack these characters.
            is_alike = not source.refusal_of(query) and source.value(query) == target.value(query)
        for column in () if is_alike else columns:
            yield f"some matches of text search in {column}, until its lexemes are computed again on the target"


def _evaluation(column: _Generated, inputs: Sequence[_Input], values: Sequence[str]) -> str:
    """Return the query that computes a column's text from SQL expressions for the texts of its inputs."""
    row = (
        f"{value}::{one.type_and_collation} AS {one.quoted_name}"
        for one, value in zip(inputs, values, strict=True)
    )
    return f"SELECT ({column.expression})::{column.type_name}::text FROM (SELECT {', '.join(row)}) inputs"


def _literals(texts: Sequence[str | None]) -> list[str]:
    return ["NULL" if text is None else quote_literal(text) for text in texts]


def _examples(source: Database, table: str, column: _Generated, inputs: Sequence[_Input]) -> list[Row]:
    """Return rows with the text of the column's value on the source, followed by the texts of its inputs."""
    names = [quote_identifier(column.name), *(one.quoted_name for one in inputs)]
    examples = source.rows(
        f"""SELECT * FROM (
            SELECT {", ".join(f"{name}::text" for name in names)} FROM ONLY {table} LIMIT {SEARCHED_ROWS_MAX}
        ) sample WHERE octet_length(ROW(sample.*)::text) <= {SAMPLED_BYTES_MAX}
        ORDER BY octet_length(ROW(sample.*)::text) = length(ROW(sample.*)::text) LIMIT {SAMPLED_ROWS}"""
    )
    if column.uses_only_built_ins and all(one.has_built_in_type for one in inputs):
        others = examples[0][1:] if examples else [None] * len(inputs)
        for text in _TRIED_TEXTS:
            values = [text if one.is_text else other for one, other in zip(inputs, others, strict=True)]
            query = _evaluation(column, inputs, _literals(values))
            if not source.refusal_of(query):
                examples.append((source.value(query), *values))
    return examples


def _target_agrees(
    target: Database, column: _Generated, inputs: Sequence[_Input], examples: Sequence[Row]
) -> bool:
    """Compute the examples in an immutable function of the table's owner, which behaves as the column will."""
    function = f"{column.schema}.txndb_migrate_value"
    body = _evaluation(column, inputs, [f"$1[{number}]" for number in range(1, len(inputs) + 1)])
    arrays = (f"({at}, ARRAY[{', '.join(_literals(row[1:]))}]::text[])" for at, row in enumerate(examples))
    query = f"SELECT {function}(texts) FROM (VALUES {', '.join(arrays)}) examples (at, texts) ORDER BY at"
    steps = (
        f"CREATE FUNCTION {function}(text[]) RETURNS text IMMUTABLE SECURITY DEFINER RETURN ({body})",
        f"ALTER FUNCTION {function} OWNER TO {quote_identifier(column.owner)}",
        query,
    )
    target.run("SAVEPOINT computing")
    agrees = not any(map(target.refusal_of, steps)) and target.column(query) == [row[0] for row in examples]
    target.run("ROLLBACK TO computing", "RELEASE computing")
    return agrees
