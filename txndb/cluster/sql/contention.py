"""Collects the recent lock waits and aborts of all nodes, for `txndb_internal.contention` and the console.

Leaseholders know statements only by their ids, so a second round asks all nodes for the texts of those ids. A node that
does not answer is left out.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from txndb.cluster.placement.tables import parse_column
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.primitives.datum import Datum
from txndb.primitives.ids import NodeId
from txndb.ranges.contention import Conflict, ConflictCounts
from txndb.sql.bridge import wait
from txndb.sql.catalog.activity import StatementKey
from txndb.sql.catalog.descriptors import READ_ALL_STATS_ID, TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import INTERNAL, SessionInfo, VirtualTable
from txndb.sql.session.shared.statement_stats import Statements
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

_COUNTS: Final = Call("contention counts", NOTHING, list[tuple[Conflict, ConflictCounts]])
_TEXTS: Final = Call("contention statements", list[int], list[StatementKey])
_HIDDEN: Final = "<insufficient privilege>"
_COLUMNS: Final = (
    "table_id:oid table_name:text waiting_query:text blocking_query:text waits total_wait_ms:float8 "
    "max_wait_ms:float8 aborts first_seen:timestamptz last_seen:timestamptz"
)


class Contention(NamedTuple):
    """The waits and aborts of one pair of statements in one table. A statement is None if it is not known."""

    table_id: int
    waiting: StatementKey | None
    blocking: StatementKey | None
    counts: ConflictCounts


class ClusterContention:
    """Asks all nodes for their conflicts, and answers their requests."""

    def __init__(self, node: NodeRole, statements: Statements) -> None:
        self._node = node
        self._statements = statements
        node.member_calls.answer(_COUNTS, self._on_counts)
        node.member_calls.answer(_TEXTS, self._on_texts)

    def _on_counts(self, _: None) -> list[tuple[Conflict, ConflictCounts]]:
        holders = filter(None, (replica.leaseholder for replica in self._node.store.active.leaders_in_use()))
        waits = (waiter.counted for holder in holders for waiter in holder.locks.waiters())
        return self._node.contention.recent(filter(None, waits))

    def _on_texts(self, statement_ids: list[int]) -> list[StatementKey]:
        wanted = set(statement_ids)
        return [key for key, stats in self._statements.by_key.items() if stats.statement_id in wanted]

    async def collect(self) -> tuple[list[Contention], list[NodeId]]:
        """Return the contention on all nodes, the longest total wait first, and the nodes that have answered."""
        reports = await self._node.member_calls.ask_all(_COUNTS, None)
        conflicts = [pair for report in reports.values() for pair in report]
        statement_ids = {conflict.waiting_statement_id for conflict, _ in conflicts}
        statement_ids.update(conflict.blocking_statement_id for conflict, _ in conflicts)
        texts = await self._node.member_calls.ask_all(_TEXTS, sorted(statement_ids), reports)
        by_id = {key.statement_id: key for keys in texts.values() for key in keys}
        totals: dict[tuple[int, StatementKey | None, StatementKey | None], ConflictCounts] = {}
        for (table_id, waiting_id, blocking_id), counts in conflicts:
            group = (table_id, by_id.get(waiting_id), by_id.get(blocking_id))
            totals.setdefault(group, ConflictCounts(counts.first_us, counts.last_us)).add(counts)
        entries = [Contention(*group, counts) for group, counts in totals.items()]
        return sorted(entries, key=lambda entry: -entry.counts.wait_us), list(reports)

    def table(self) -> VirtualTable:
        """Return the virtual table to register."""
        columns = tuple(map(parse_column, _COLUMNS.split()))
        return VirtualTable(
            "contention", INTERNAL, columns, self._rows, may_wait=True, checks_privileges=True
        )

    def _rows(self, catalog: Catalog, info: SessionInfo) -> list[tuple[Datum, ...]]:
        """List the conflicts in which the user may see a statement, by the rules of pg_stat_activity."""
        entries, _ = wait(self.collect())
        acl_checker = info.acl_checker(catalog)
        sees_all = acl_checker.acts_for(READ_ALL_STATS_ID)

        def may_see(statement: StatementKey | None) -> bool:
            return sees_all or (statement is not None and acl_checker.acts_for(statement.role_id))

        def text_of(statement: StatementKey | None) -> str | None:
            if statement is None:
                return None
            return statement.text if may_see(statement) else _HIDDEN

        return [
            (
                table_id,
                table.name if isinstance(table := catalog.by_id(table_id), TableDesc) else None,
                text_of(waiting),
                text_of(blocking),
                counts.waits,
                counts.wait_us / 1000,
                counts.longest_wait_us / 1000,
                counts.aborts,
                counts.first_us - UNIX_EPOCH_US,
                counts.last_us - UNIX_EPOCH_US,
            )
            for table_id, waiting, blocking, counts in entries
            if may_see(waiting) or may_see(blocking)
        ]
