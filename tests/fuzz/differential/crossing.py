"""Crosses every kind of index and constraint with every kind of table.

Each is added before or after the rows. The table is then changed, rebuilt and sent through a dump, and after each step
every index must find the rows that PostgreSQL finds.
"""

from __future__ import annotations

import itertools
from collections import Counter
from random import Random
from typing import Final, NamedTuple

from tests.fuzz.differential.servers import RELOAD, Servers
from tests.fuzz.differential.tree import TXNDB, Constant, Node, Statement, listed, sql
from tests.fuzz.differential.trial import Trial

ROWS: Final = 12
ROUNDS: Final = 2
_TENANTS: Final = 3
_GROUP: Final = "drawn"
_PLACES: Final = ("pg_default", _GROUP, _GROUP, "txndb_reference")
_COLUMNS: Final = """tenant int NOT NULL, id int NOT NULL, room int, name text, tags int[], doc jsonb, during int4range,
    parent int, size counted, twice int GENERATED ALWAYS AS (2 * room) STORED"""
_WRITTEN: Final = ("room", "name", "tags", "doc", "during", "parent", "size")
_INDEXED: Final = (("enable_seqscan", "off"),)


class Feature(NamedTuple):
    """An index or a constraint. In its texts, {lead} is either nothing or the column that chooses a row's bucket."""

    definition: str
    condition: str = "true"
    """A condition that it can serve."""
    on_postgres: str = ""
    """An equivalent for PostgreSQL, if that lacks the feature."""


_BY_ROOM: Final = "{of_tenant} room >= {number}"
_NO_OVERLAP: Final = "ALTER TABLE {leaf} ADD EXCLUDE USING gist ({equal_lead} room WITH =, during WITH &&)"
FEATURES: Final = (
    Feature("CREATE INDEX ON t ({lead} room)", _BY_ROOM),
    Feature("CREATE INDEX ON t ({lead} room DESC, name NULLS FIRST) INCLUDE (tags)", _BY_ROOM),
    Feature("CREATE INDEX CONCURRENTLY ON {leaf} ({lead} room)", _BY_ROOM, "CREATE INDEX ON {leaf} (room)"),
    Feature("CREATE INDEX ON t ({lead} room) WITH (bucket_count = 3)", _BY_ROOM, "CREATE INDEX ON t (room)"),
    Feature("CREATE INDEX ON t ({lead} twice)", "{of_tenant} twice > {number}"),
    Feature("CREATE INDEX ON t ({lead} lower(name))", "{of_tenant} lower(name) > 'guest {number}'"),
    Feature(
        'CREATE INDEX ON t ({lead} name COLLATE "de-x-icu")', "{of_tenant} name COLLATE \"de-x-icu\" > 'a'"
    ),
    Feature("CREATE INDEX ON t ({lead} room) WHERE size > 1", _BY_ROOM + " AND size > 1"),
    Feature("CREATE INDEX ON t USING hash (tenant)", "tenant = 1"),
    Feature("CREATE INDEX ON t USING brin ({lead} room)", _BY_ROOM),
    Feature("CREATE INDEX ON t USING gin ({lead} tags)", "tags @> ARRAY[1]"),
    Feature("CREATE INDEX ON t USING gin (doc) WHERE size > 1", "doc @> '[1]' AND size > 1"),
    Feature("CREATE INDEX ON t USING gin (name gin_trgm_ops)", "name LIKE '%uest%'"),
    Feature(
        "CREATE INDEX ON t USING gin (to_tsvector('simple', name))", "to_tsvector('simple', name) @@ 'guest'"
    ),
    Feature("CREATE INDEX ON t USING gist ({lead} during)", "during && int4range({number}, 30)"),
    *(
        Feature(
            f"CREATE INDEX ON t USING {method} ((ARRAY[tenant, id]::real[]::vector(2)) vector_l2_ops)",
            on_postgres="CREATE INDEX ON t (id)",
        )
        for method in ("hnsw", "ivfflat")
    ),
    Feature(
        "CREATE UNIQUE INDEX ON {leaf} ({lead} lower(name)) WHERE size > 0", "lower(name) > '' AND size > 0"
    ),
    Feature("ALTER TABLE t ADD UNIQUE (tenant, room)", _BY_ROOM),
    Feature("ALTER TABLE t ADD UNIQUE NULLS NOT DISTINCT (room, tenant)", "room IS NULL"),
    Feature("ALTER TABLE {leaf} ADD UNIQUE ({lead} room) DEFERRABLE", _BY_ROOM),
    Feature(
        "CREATE UNIQUE INDEX given ON {leaf} ({lead} room); ALTER TABLE {leaf} ADD UNIQUE USING INDEX given",
        _BY_ROOM,
    ),
    Feature("ALTER TABLE {leaf} ADD EXCLUDE ({equal_lead} room WITH =)", _BY_ROOM),
    Feature(
        "ALTER TABLE {leaf} ADD EXCLUDE USING hash (lower(name) WITH =)", "lower(name) = 'guest {number}'"
    ),
    Feature(_NO_OVERLAP, _BY_ROOM),
    Feature(_NO_OVERLAP + " WHERE (size > 0) DEFERRABLE", _BY_ROOM + " AND size > 0"),
    Feature("ALTER TABLE {leaf} ADD UNIQUE ({lead} room, during WITHOUT OVERLAPS)", _BY_ROOM),
    Feature("ALTER TABLE t ADD FOREIGN KEY (tenant, parent) REFERENCES parents ON DELETE CASCADE"),
    Feature("ALTER TABLE t ADD FOREIGN KEY (tenant, parent) REFERENCES parents ON UPDATE CASCADE DEFERRABLE"),
    # Each tenant's lease covers all time, so this key never refuses a row.
    Feature(
        "ALTER TABLE leases ADD UNIQUE (tenant, during WITHOUT OVERLAPS); "
        "ALTER TABLE t ADD FOREIGN KEY (tenant, PERIOD during) REFERENCES leases (tenant, PERIOD during)",
    ),
    Feature("ALTER TABLE t ADD CHECK (size < 3 OR room > 2)"),
    Feature("ALTER TABLE t ADD CONSTRAINT small CHECK (size < 3) NOT VALID"),
    Feature("ALTER TABLE t ALTER name SET NOT NULL", "name IS NULL"),
    Feature("ALTER DOMAIN counted ADD CHECK (VALUE < 4)"),
)
_REBUILDS: Final = (
    "REINDEX TABLE {leaf}",
    "ALTER TABLE t ALTER id TYPE bigint",
    "ALTER TABLE t ALTER name TYPE varchar(40)",
    "ALTER TABLE t ADD COLUMN IF NOT EXISTS extra int DEFAULT (0 * random())::int",
    "ALTER TABLE t DROP CONSTRAINT IF EXISTS t_pkey",
)


class CrossingTrial(Trial):
    """Draws one table with its parents, and a few features."""

    def __init__(self, servers: Servers, seed: int, counts: Counter[str]) -> None:
        super().__init__(servers, seed, counts)
        rng = self.rng = Random(f"crossing {seed}")
        self._ids = itertools.count(1)
        self._is_partitioned = rng.random() < 0.3
        self._leaves = ("t_low", "t_rest") if self._is_partitioned else ("t",)
        self._conditions: list[str] = []

    def _run(self) -> None:
        rng = self.rng
        self.servers.create_group()
        self._create_tables()
        features = rng.sample(FEATURES, 6)
        if rng.random() < 0.9:
            features.insert(rng.choice((0, 0, 0, 4)), Feature("ALTER TABLE t ADD PRIMARY KEY (tenant, id)"))
        early_count = rng.randint(0, 4)
        for feature in features[:early_count]:
            self._add(feature)
        for _ in range(ROWS):
            self._insert(may_conflict=False)
        for feature in features[early_count:]:
            self._add(feature)
        for _ in range(ROUNDS):
            self._query_all()
            for _ in range(ROWS // 2):
                self._change_rows()
            self._rebuild()
        self._query_all()

    def _ddl(self, text: str, **fields: str) -> bool:
        return self._check(Statement(sql(text), defines=True, **fields))

    def _create_tables(self) -> None:
        self._ddl("CREATE DOMAIN counted AS int CHECK (VALUE >= 0)")
        self._ddl("CREATE TABLE parents (tenant int, id int, PRIMARY KEY (tenant, id))")
        self._ddl(f"INSERT INTO parents SELECT n % {_TENANTS}, n / {_TENANTS} FROM generate_series(0, 11) n")
        self._ddl("CREATE TABLE leases (tenant int PRIMARY KEY, during int4range)")
        self._ddl("INSERT INTO leases SELECT DISTINCT tenant, '(,)'::int4range FROM parents")
        if self._is_partitioned:
            self._ddl(f"CREATE TABLE t ({_COLUMNS}) PARTITION BY RANGE (tenant)")
            self._ddl("CREATE TABLE t_low PARTITION OF t FOR VALUES FROM (0) TO (2)")
            self._ddl("CREATE TABLE t_rest PARTITION OF t DEFAULT")
        else:
            self._ddl(f"CREATE TABLE t ({_COLUMNS})")
        for table in ("parents", "leases", *self._leaves):
            self._move(table)

    def _move(self, table: str) -> None:
        self._ddl(f"ALTER TABLE {table} SET TABLESPACE {self.rng.choice(_PLACES)}", only_on=TXNDB)

    def _add(self, feature: Feature) -> None:
        rng = self.rng
        leads = rng.random() < 0.7
        fields = {
            "leaf": self._leaves[0],
            "lead": "tenant," * leads,
            "equal_lead": "tenant WITH =," * leads,
            "of_tenant": f"tenant = {rng.randrange(2)} AND" * leads,
            "number": rng.randrange(ROWS // 2),
        }
        definition, condition, on_postgres = (text.format(**fields) for text in feature)
        if self._ddl(definition, on_postgres=on_postgres):
            self._conditions.append(condition)

    def _value(self, column: str, number: int) -> Node:
        """Draw a value. Those of different `number`s violate no unique or exclusion constraint."""
        rng = self.rng
        start = rng.randrange(10)
        type_name, value = {
            "room": ("int", number),
            "name": ("text", f"{rng.choice(('guest', 'Guest'))} {number}"),
            "tags": ("int[]", {rng.randrange(3), rng.randrange(3)}),
            "doc": ("jsonb", [rng.randrange(3), rng.randrange(3)]),
            "during": ("int4range", f"[{start},{start + rng.randint(1, 10)})"),
            "parent": ("int", rng.randrange(4)),
            "size": ("int", rng.randrange(4)),
        }[column]
        return Constant("", type_name, value=None if rng.random() < 0.05 else str(value))

    def _insert(self, *, may_conflict: bool) -> None:
        row_id = next(self._ids)
        number = self.rng.randint(1, ROWS) if may_conflict else row_id
        values = listed(self._value(column, number) for column in _WRITTEN)
        node = sql(f"INSERT INTO t VALUES ({number % _TENANTS}, {row_id}, {{}})", values)
        self._check(Statement(node, bind=self.rng.random() < 0.5))

    def _change_rows(self) -> None:
        rng = self.rng
        number = rng.randint(1, ROWS)
        if rng.random() < 0.4:
            self._insert(may_conflict=True)
            return
        column = rng.choice(_WRITTEN)
        parent = f"tenant = {number % _TENANTS} AND id = {rng.randrange(4)}"
        changes = (
            *[
                sql(
                    f"UPDATE t SET {column} = {{}} WHERE id = {number}",
                    self._value(column, rng.randint(1, ROWS)),
                )
            ]
            * 3,
            sql(f"UPDATE t SET tenant = (tenant + 1) % {_TENANTS} WHERE id = {number}"),
            sql(f"DELETE FROM t WHERE tenant = {number % _TENANTS} AND room = {number}"),
            sql(f"DELETE FROM parents WHERE {parent}"),
            sql(f"UPDATE parents SET id = id + 10 WHERE {parent}"),
        )
        self._check(Statement(rng.choice(changes), bind=rng.random() < 0.5, steering=_INDEXED))

    def _rebuild(self) -> None:
        self._inspect()  # A rebuild would repair what the changes have broken.
        draw = self.rng.random()
        if draw < 0.3:
            self._check(RELOAD)
        elif draw < 0.6:
            self._move(self.rng.choice(self._leaves))
        else:
            self._ddl(self.rng.choice(_REBUILDS).format(leaf=self._leaves[0]))

    def _query_all(self) -> None:
        for condition in dict.fromkeys(("true", *self._conditions)):
            columns = "*" if condition == "true" else self.rng.choice(("*", "tenant, id"))
            self._check(
                Statement(
                    sql(f"SELECT {columns} FROM t WHERE {condition}"), reads_only=True, steering=_INDEXED
                )
            )
