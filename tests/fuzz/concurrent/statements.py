"""The SQL templates of the concurrent-session fuzzer. The module `generate` fills in their `{fields}`.

No result depends on the order in which rows are visited. A migration (a transaction that changes the schema) keeps the
names of tables and columns, so that every statement is valid before and after it.
"""

from __future__ import annotations

from typing import Final

INSERT: Final = "INSERT INTO items (k, u, v) VALUES ({new_key}, {unique}, {value})"
CONDITIONS: Final = ("k = {key}", "k = {key}", "u = {key}", "k >= {key}", "v < 10", "v % 2 = 0", "true")
STRENGTHS: Final = ("UPDATE", "UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE")

_JOINED_UPDATE: Final = (
    "UPDATE items SET v = v + body FROM (SELECT k AS id, body FROM details) d WHERE id = k AND {where}"
)
_JOINED_LOCK: Final = (
    "SELECT k, v, body FROM items JOIN details USING (k) WHERE {where} FOR {strength} OF items"
)
INNER_JOINS: Final = (_JOINED_UPDATE, _JOINED_LOCK)
"""The statements whose condition applies to an inner join of `items` and `details`."""

_WRITES_TO_TWO_TABLES: Final = (
    f"WITH added AS ({INSERT} RETURNING k) INSERT INTO details SELECT k, {{value}} FROM added",
    "WITH changed AS (UPDATE items SET v = v + {value} WHERE {where} RETURNING k) "
    "UPDATE details SET body = body + {value} WHERE k IN (SELECT k FROM changed)",
    "WITH gone AS (DELETE FROM items WHERE k = {key}), "
    "added AS (INSERT INTO items (k, u, v) VALUES ({value}, {value}, 0)) INSERT INTO details VALUES ({value}, 0)",
)
# The keys always change. Otherwise the strength of PostgreSQL's lock would depend on whether there is a trigger.
_KEY_CHANGES: Final = (
    "UPDATE items SET u = {unique} WHERE k = {key} AND u IS DISTINCT FROM {unique}",
    "UPDATE items SET k = {new_key} WHERE k = {key} AND k <> {new_key}",
    "DELETE FROM items WHERE k = {key}",
)

FAMILIES: Final = {
    "queries": (
        "SELECT k, u, v FROM items WHERE {where}",
        "SELECT k, v, body FROM items LEFT JOIN details USING (k) WHERE {where}",
        "SELECT count(*), (SELECT sum(body) FROM details), (SELECT count(*) FROM archive) FROM items WHERE {where}",
    ),
    "writes": (
        INSERT,
        INSERT,
        "UPDATE items SET v = v + {value} WHERE {where} RETURNING k, v",
        "UPDATE items SET v = {value} WHERE k = {key}",
        "DELETE FROM items WHERE {where} RETURNING k, v",
        "DELETE FROM items WHERE k = {key}",
    ),
    "writes that read": (
        "UPDATE items SET v = (SELECT sum(v) FROM items) + 1 WHERE {where} RETURNING k, v",
        _JOINED_UPDATE,
        "UPDATE details SET body = body + {value} WHERE k IN (SELECT k FROM items WHERE {where})",
        "INSERT INTO archive SELECT k, v FROM items WHERE {where}",
        "DELETE FROM items WHERE v = (SELECT min(v) FROM items WHERE {where}) RETURNING k",
    ),
    "moves": (
        "WITH copied AS (INSERT INTO archive SELECT k, v FROM items RETURNING k) "
        "DELETE FROM items WHERE ({where}) AND (SELECT count(*) FROM copied) >= 0 RETURNING k, v",
        "WITH gone AS (DELETE FROM items WHERE {where} RETURNING k, v) INSERT INTO archive SELECT k, v FROM gone",
        "WITH copied AS (INSERT INTO archive SELECT k, v FROM items RETURNING k) "
        "UPDATE items SET v = v + {value} WHERE k IN (SELECT k FROM copied) AND {where}",
        "WITH changed AS (UPDATE items SET v = v + {value} WHERE {where} RETURNING k, v) "
        "SELECT k, items.v, changed.v FROM items FULL JOIN changed USING (k)",
    ),
    "writes to two tables": _WRITES_TO_TWO_TABLES,
    "row locks": (
        "SELECT k, v FROM items WHERE {where} ORDER BY k FOR {strength}",
        "SELECT k, v FROM items WHERE {where} ORDER BY k LIMIT 1 FOR {strength} NOWAIT",
        "SELECT k, v, (SELECT sum(body) FROM details) FROM items WHERE {where} FOR {strength}",
        _JOINED_LOCK,
    ),
    # The judge relies on two things here: k is the first column, and ORDER BY follows the condition.
    "queues": (
        "SELECT k, v FROM items WHERE {where} ORDER BY k LIMIT 2 FOR {strength} SKIP LOCKED",
        "SELECT k, v, body FROM items LEFT JOIN details USING (k) WHERE {where} "
        "ORDER BY k LIMIT 1 FOR {strength} OF items SKIP LOCKED",
        "SELECT k, v, body FROM items LEFT JOIN details USING (k) WHERE {where} "
        "ORDER BY k LIMIT 3 FOR UPDATE OF items SKIP LOCKED",
        "UPDATE items SET v = v + {value} "
        "WHERE k = (SELECT k FROM items WHERE {where} ORDER BY k LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING k, v",
        *_WRITES_TO_TWO_TABLES,
    ),
    "upserts": (
        INSERT + " ON CONFLICT DO NOTHING",
        INSERT + " ON CONFLICT (k) DO UPDATE SET v = items.v + excluded.v RETURNING k, v",
        INSERT + " ON CONFLICT ({unique_column}) DO UPDATE SET v = items.v + excluded.v RETURNING k, v",
        "MERGE INTO items USING (VALUES ({key})) source (id) ON k = id WHEN MATCHED THEN UPDATE SET v = v + {value} "
        "WHEN NOT MATCHED THEN INSERT (k, u, v) VALUES (id, {unique}, {value})",
        *_KEY_CHANGES,
    ),
    "key changes": _KEY_CHANGES,
    "references": (
        "INSERT INTO children VALUES ({value}, {key})",
        "UPDATE children SET item = {key} WHERE k = 1",
        "DELETE FROM children WHERE item = {key}",
        "DELETE FROM items WHERE k = {key}",
    ),
}

FOREIGN_KEY: Final = "ALTER TABLE children ADD FOREIGN KEY (item) REFERENCES items ({referenced}) {action}"
_NEW_CHILD_TABLE: Final = "CREATE TABLE links (item int REFERENCES items ({referenced}) {action})"
_UNIQUE_INDEX: Final = "CREATE UNIQUE INDEX ON children (item)"
_CHECK: Final = "ALTER TABLE items ADD CHECK (v < 10)"
_NO_PARENT: Final = "item IS NOT NULL AND NOT EXISTS (SELECT FROM items WHERE items.{referenced} = item)"
VIOLATIONS: Final = {
    FOREIGN_KEY: f"SELECT item FROM children WHERE {_NO_PARENT}",
    _NEW_CHILD_TABLE: f"SELECT item FROM links WHERE {_NO_PARENT}",
    _UNIQUE_INDEX: "SELECT item + 0 FROM children GROUP BY 1 HAVING count(item) > 1",
    _CHECK: "SELECT k FROM items WHERE v + 0 >= 10",
}
"""For each statement that creates a constraint, the query for the rows that violate it."""

_ADD_COLUMN: Final = "ALTER TABLE items ADD w int"
_SWAP_COLUMNS: Final = ("ALTER TABLE items DROP v", "ALTER TABLE items RENAME w TO v")
MIGRATIONS: Final = (
    (_ADD_COLUMN, "UPDATE items SET w = v", *_SWAP_COLUMNS),
    (
        _ADD_COLUMN,
        "UPDATE items SET w = v + coalesce((SELECT body FROM details WHERE details.k = items.k), 0)",
        *_SWAP_COLUMNS,
    ),
    (
        "ALTER TABLE details RENAME TO old_details",
        "CREATE TABLE details (k int PRIMARY KEY, body int)",
        "INSERT INTO details SELECT k, body FROM old_details",
        "DROP TABLE old_details",
    ),
    (_NEW_CHILD_TABLE, "INSERT INTO links VALUES (1), ({key})"),
    (FOREIGN_KEY, "INSERT INTO children VALUES ({value}, {key})"),
    ("ALTER TABLE items ALTER v TYPE int USING v + 1000",),
    ("CREATE INDEX ON items (v)", "UPDATE items SET v = v + 1 WHERE k = {key}"),
    (_UNIQUE_INDEX,),
    (_CHECK,),
)

TRIGGERS: Final = (
    ("AFTER INSERT OR UPDATE", "INSERT INTO archive VALUES (-new.k, new.v); RETURN new"),
    ("BEFORE DELETE", "INSERT INTO archive VALUES (-old.k, old.v); RETURN old"),
    ("BEFORE UPDATE", "new.v = new.v + 100; RETURN new"),
    ("AFTER INSERT OR UPDATE OR DELETE", "UPDATE counter SET n = n + 1; RETURN NULL"),
)
"""The row triggers that a script may create on the table `items`, as (firing events, PL/pgSQL body)."""
