"""Decides whether two databases are equal enough for a cutover."""

from __future__ import annotations

import shlex
from collections.abc import Collection
from typing import Final, NamedTuple

from txndb.migrate.checksums import RowComparison, Selection
from txndb.migrate.database import Database, quote_identifier
from txndb.migrate.display import print_list
from txndb.migrate.errors import MigrationError
from txndb.migrate.structure import Column, Difference, columns_by_table, schema_differences

_SEARCH_COLUMN: Final = Column("tsvector", None, is_generated=True)
"""Servers stem some words differently. The target's own lexemes are the ones that its queries will search for."""
_KEY_COLUMNS: Final = """SELECT indrelid, attname
    FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)
    WHERE indisprimary OR indisreplident ORDER BY indisprimary DESC, attnum"""


class Outcome(NamedTuple):
    """The result for one table."""

    row_count: int
    differences: list[Difference]


class Comparison:
    """One comparison of two databases. `accepted` names the tables, columns and types that may differ."""

    def __init__(self, source: Database, target: Database, accepted: Collection[str], refusal: str) -> None:
        """Compare the schemas. `refusal` is the first line of the error that a difference causes."""
        self._source = source
        self._target = target
        self.accepted = accepted
        self._refusal = refusal
        self._source_columns = columns_by_table(source)
        self._target_columns = columns_by_table(target)
        self._keys = source.rows_by_table(_KEY_COLUMNS)
        self._schema_differences = list(schema_differences(source, target))
        self.outcomes: dict[str, Outcome] = {}
        self._refuse_unless_accepted(self._schema_differences)

    @property
    def row_count(self) -> int:
        return sum(outcome.row_count for outcome in self.outcomes.values())

    def accepted_in(self, table: str) -> list[str]:
        """Return the accepted names that affect the comparison of a table's rows."""
        names = [table, *(f"{table}.{column}" for column in self._source_columns[table])]
        return [name for name in names if name in self.accepted]

    def compare(self, table: str, selection: Selection, differing_before: Collection[str] = ()) -> None:
        """Compare rows. `differing_before` has the columns in which other rows differed at an earlier comparison."""
        columns = [name for name in self._source_columns[table] if name in self._target_columns[table]]
        excused = [
            name for name in columns if self._is_searched(table, name) or f"{table}.{name}" in self.accepted
        ]
        compared = [name for name in columns if name not in excused]
        key = list(dict.fromkeys(quote_identifier(name) for (name,) in self._keys.get(table, ())))
        rows = RowComparison(
            self._source, self._target, table, compared, key if set(key) <= set(compared) else (), selection
        )
        differences = list(rows.differences(excused, with_examples=table not in self.accepted))
        for column in sorted(set(differing_before) - {difference.column for difference in differences}):
            what = f"different values in the column {column}" if column else "different rows"
            differences.append(Difference(table, column, f"{table} had {what} at an earlier comparison"))
        self.outcomes[table] = Outcome(rows.row_count, differences)

    def _is_searched(self, table: str, column: str) -> bool:
        return self._source_columns[table].get(column) == _SEARCH_COLUMN

    def _is_accepted(self, difference: Difference) -> bool:
        return difference.table in self.accepted or difference.name in self.accepted

    def has_passed(self, table: str) -> bool:
        return table in self.outcomes and all(
            self._is_accepted(difference) or self._is_searched(table, difference.column)
            for difference in self.outcomes[table].differences
        )

    def conclude(self) -> str:
        """Raise `MigrationError` if the databases differ. Otherwise return how to end the sentence "They are equal"."""
        differences = list(self._schema_differences)
        in_search_columns: list[Difference] = []
        for table, outcome in self.outcomes.items():
            for difference in outcome.differences:
                is_searched = self._is_searched(table, difference.column)
                (in_search_columns if is_searched else differences).append(difference)
        self._refuse_unless_accepted(differences)
        print_list("These differences are accepted:", [difference.text for difference in differences])
        print_list(
            "The target has computed other lexemes for these generated columns, which match its own text search:",
            [difference.name for difference in in_search_columns],
        )
        return ", apart from that." if differences or in_search_columns else "."

    def _refuse_unless_accepted(self, differences: Collection[Difference]) -> None:
        if refused := [difference for difference in differences if not self._is_accepted(difference)]:
            names = dict.fromkeys(difference.name for difference in refused)
            options = " ".join(f"--accept-difference {shlex.quote(name)}" for name in names)
            raise MigrationError(
                self._refusal,
                *(f"  - {difference.text}" for difference in refused),
                f"Correct that and repeat the command. To keep the target as it is, add: {options}",
            )
