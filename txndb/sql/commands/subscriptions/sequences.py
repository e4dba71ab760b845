"""Copies the values of sequences, which the stream does not carry, and warns if they are behind (rule X26)."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import ColumnDesc, SequenceDesc, SubscriptionDesc, TableDesc
from txndb.sql.catalog.inheritance import visible_columns
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.job_types.subscriptions.tables import schema_name_of
from txndb.sql.session.session import Session
from txndb.sql.subscriptions.publisher import Publisher, quote_name
from txndb.sql.subscriptions.state import JobState
from txndb.sql.types.core import INT2, INT4, INT8
from txndb.sql.types.text.strings import quote_literal


def _next_value(sequence: SequenceDesc, last_value: int, is_called: bool) -> int:
    return last_value + sequence.increment * is_called


async def _newest_catalog(session: Session) -> Catalog:
    async with session.context.using_newest_catalog(None) as catalog:
        return catalog.tracking(None)


async def refresh_sequences(session: Session, publisher: Publisher) -> None:
    """Advance each local sequence to the publisher's sequence of the same name.

    One that is ahead keeps its value, because local rows may use it. It is set anyway, to recall the cached blocks.
    """
    database_id = session.context.info.database_id
    catalog = await _newest_catalog(session)
    for schema_name, name in await publisher.sequences():
        schema = catalog.schema(schema_name, database_id)
        sequence = None if schema is None else catalog.relation(database_id, name, schema.id)
        if not isinstance(sequence, SequenceDesc):
            continue
        state = await publisher.sequence_state(schema_name, name)
        (counter,) = await session.services.sequences.read([sequence])
        lead = _next_value(sequence, counter.last_value, counter.is_called) - _next_value(sequence, *state)
        if lead * sequence.increment > 0 and not sequence.cycle:
            state = counter.last_value, counter.is_called
        await session.run_text(f"SELECT pg_catalog.setval({sequence.id}, '{state[0]}', {state[1]})", None)


def _numbered_columns(catalog: Catalog, table: TableDesc) -> Iterator[tuple[ColumnDesc, SequenceDesc]]:
    """Yield the integer columns that a sequence fills, if an index makes their extremes cheap to find."""
    indexed = {index.columns[0] for index in table.named_indexes if index.finds_by_key and index.where < 0}
    for column in visible_columns(table).values():
        if column.position in indexed and column.type_oid in (INT2.oid, INT4.oid, INT8.oid):
            used_ids = {object_id for object_id, _ in column.default.references} if column.default else set()
            for sequence in map(catalog.by_id, sorted({column.sequence_id, *used_ids})):
                if isinstance(sequence, SequenceDesc):
                    yield column, sequence


async def warn_about_sequences(session: Session, subscription: SubscriptionDesc) -> None:
    """Warn of sequences that would repeat a value. This reads snapshots, so that it waits for no writer."""
    catalog = await _newest_catalog(session)
    view = session.services.kv.snapshot()
    for table in map(catalog.by_id, await JobState(subscription.job_number).read_members(view)):
        if not isinstance(table, TableDesc) or table.has_lost_data:
            continue
        source = quote_name(schema_name_of(catalog, table), table.name)
        for column, sequence in _numbered_columns(catalog, table):
            extreme = "max" if sequence.increment > 0 else "min"
            query = f"SELECT pg_catalog.{extreme}({quote_name(column.name)}) FROM {source}"
            ((used,),) = (await session.run_text(query, None)).rows
            (counter,) = await session.services.sequences.read([sequence])
            next_value = _next_value(sequence, counter.last_value, counter.is_called)
            if used is not None and (used - next_value) * sequence.increment >= 0:
                name = quote_name(catalog.descriptors[sequence.schema_id].name, sequence.name)
                statement = f"SELECT setval({quote_literal(name)}, {extreme}({quote_name(column.name)})) FROM {source}"
                session.notice(
                    "WARNING",
                    SqlState.WARNING,
                    f'sequence "{sequence.name}" is behind column "{column.name}" of table "{table.name}"',
                    hint="Before inserting rows, use ALTER SUBSCRIPTION ... REFRESH SEQUENCES, "
                    f"or without the publisher: {statement}",
                )
