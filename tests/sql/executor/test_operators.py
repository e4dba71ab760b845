"""Each join and scan operator returns the same rows as a naive Python implementation.

The tests construct the query plans directly, without the optimizer.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from functools import cache

import pytest
from msgspec.structs import replace

from tests.support.sql.harness import PAGE_ROWS, Database, run_async, short_pages
from txndb.memory.budget import MemoryBudget
from txndb.resources.limits import NodeLimits
from txndb.sql import functions, types
from txndb.sql.catalog.descriptors import DEFAULTDB_ID
from txndb.sql.catalog.store import load_catalog
from txndb.sql.executor.build import Builder
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators import pairing, probes
from txndb.sql.executor.spill import accounts as memory
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import OUTER_PARAM, Call, Col, Const, Param
from txndb.sql.plan.logical import JoinKind, SortItem
from txndb.sql.types.core import BOOL, INT4

_rng = random.Random(1)
TABLE = [
    (n, _rng.choice([None, 0, 0, 0, 0, 0, *range(9)]), _rng.choice([None, *range(6)]), _rng.randrange(9))
    for n in range(700)
]
LEFT = [(_rng.choice([None, *range(-1, 11)]), _rng.randrange(9)) for _ in range(45)]
ID, A, B, C, KEY, OTHER = (Col(INT4, number) for number in range(6))
KINDS = ["INNER", "LEFT", "SEMI", "ANTI"]


async def _load():
    database = Database()
    session = await database.session()
    await session.execute("CREATE TABLE t (id int PRIMARY KEY, a int, b int, c int)")
    await session.execute(f"INSERT INTO t VALUES {str(TABLE)[1:-1].replace('None', 'NULL')}")
    await session.execute("CREATE INDEX up ON t (a, b)")
    await session.execute("CREATE INDEX down ON t (a DESC, b DESC)")
    await session.execute("CREATE UNIQUE INDEX one ON t (b, id)")
    return database, await load_catalog(database.kv.snapshot(), 0, None)


@cache
def _table():
    """Return the descriptor of the test table `t`.

    Every new database gives `t` the same descriptor, so it is loaded once and cached.
    """
    _, catalog = run_async(_load())
    return catalog.table(DEFAULTDB_ID, "t")


@pytest.fixture(scope="module")
def loaded():
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        yield runner, *runner.run(_load())


@pytest.fixture(params=["roomy", "tight"])
def run(request, monkeypatch, loaded):
    runner, database, catalog = loaded
    budget = MemoryBudget()
    if request.param == "tight":
        budget = MemoryBudget(NodeLimits(statement_memory_bytes=3000))
        monkeypatch.setattr(memory, "SPILL_BYTES_MIN", 1)
        monkeypatch.setattr(probes, "GET_BYTES", 9000)
        monkeypatch.setattr(pairing, "PAUSE_ROWS", 50)

    async def copied(rows):
        return list(await rows)  # The original list counts against the budget for as long as it exists.

    def run(node):
        x = ExecContext(database.kv.snapshot(), (), types.DEFAULT_CONTEXT, catalog, budget=budget)
        rows = runner.run(copied(Builder(catalog, 0).build(node).collect(x)))
        assert budget.bytes == 0
        return rows

    with short_pages(40 if request.param == "tight" else PAGE_ROWS):
        yield run


def _index(name):
    table = _table()
    return next((index for index in table.indexes if index.name == name), table.primary)


def _scan(index="", bounds=None, **fields):
    fields = {"rows": 700} | fields
    fields |= {"index": _index(index), "bounds": bounds or ph.Bounds(), "covering": not index}
    return ph.IndexScan(layout={n: n for n in range(4)}, width=4, table=_table(), alias="t", **fields)


def _consts(*values):
    return tuple(Const(INT4, value) for value in values)


def _left(rows=LEFT):
    return ph.ConstantRows(layout={4: 0, 5: 1}, width=2, exprs=tuple(_consts(*row) for row in rows))


def _less(left, right):
    found = functions.resolve_operator("<", INT4, INT4)
    return Call(BOOL, "<", (left, right), found.fn, found.source, operator=True)


def _order(*values):
    return [(value is None, value or 0) for value in values]


def _naive(kind, lefts, matches):
    """Compute the expected join result. `matches` returns the right rows that match a left row."""
    rows, hit = [], set()
    for left in lefts:
        found = matches(left)
        hit.update(found)
        if kind in ("SEMI", "ANTI"):
            rows += [left] * (bool(found) == (kind == "SEMI"))
        elif kind not in ("RIGHT SEMI", "RIGHT ANTI"):
            rows += [left + right for right in found or [(None,) * 4] * (kind in ("LEFT", "FULL"))]
    if kind in ("RIGHT", "FULL"):
        rows += [(None, None, *right) for right in TABLE if right not in hit]
    if kind in ("RIGHT SEMI", "RIGHT ANTI"):
        rows += [right for right in TABLE if (right in hit) == (kind == "RIGHT SEMI")]
    return rows


def _matches(conditions, rights=TABLE):
    return lambda left: [
        r for r in rights if left[0] == r[1] is not None and (not conditions or left[1] < r[3])
    ]


@pytest.mark.slow
@pytest.mark.parametrize("conditions", [(), (_less(OTHER, C),)], ids=["keys", "conditions"])
@pytest.mark.parametrize("kind", [*KINDS, "RIGHT", "FULL", "RIGHT SEMI", "RIGHT ANTI"])
def test_hash_join_batched_join_and_merge_join_match_a_naive_join(run, kind, conditions):
    shared = {"layout": {}, "width": 0, "kind": JoinKind(kind), "conditions": conditions}
    shared |= {"left_keys": (KEY,), "right_keys": (A,)}
    expected = _naive(kind, LEFT, _matches(conditions))
    found = run(ph.HashJoin(left=_left(), right=_scan(), **shared))
    assert found == expected if kind in KINDS else Counter(found) == Counter(expected)
    if kind not in KINDS:
        return
    by_index = _matches(conditions, sorted(TABLE, key=lambda row: _order(row[2])))
    wanted = ph.Bounds((ph.KeyPart("array", (Param(INT4, OUTER_PARAM + 2),)),))
    batched = ph.BatchedJoin(left=_left(), right=_scan("up", wanted), param=OUTER_PARAM + 2, **shared)
    assert run(batched) == run(replace(batched, stops_early=True)) == _naive(kind, LEFT, by_index)
    lefts = sorted(LEFT, key=lambda row: _order(row[0]))
    assert run(ph.MergeJoin(left=_left(lefts), right=_scan("up"), **shared)) == _naive(kind, lefts, by_index)


@pytest.mark.parametrize("kind", [*KINDS, "FULL"])
def test_nested_loop_join_matches_a_naive_join(run, kind):
    conditions = (_less(A, KEY), _less(C, OTHER), _less(B, KEY))
    node = ph.LoopJoin(
        layout={}, width=0, kind=JoinKind(kind), left=_left(LEFT[:9]), right=_scan(), conditions=conditions
    )

    def matches(left):
        return [r for r in TABLE if None not in (*r, *left) and max(r[1:3]) < left[0] and r[3] < left[1]]

    assert run(node) == _naive(kind, LEFT[:9], matches)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_lookup_join_matches_a_naive_join(run, kind):
    rng = random.Random(kind)
    for _ in range(8):
        limit, reverse, most = rng.choice([0, 2]), rng.random() < 0.5, rng.choice([1, 9])
        conditions = rng.choice([(), (_less(OTHER, C),)])
        listed = rng.random() < 0.3
        part = ph.KeyPart("list", (KEY, OTHER)) if listed else ph.KeyPart("equal", (KEY,))
        inner = _scan(
            "up", ph.Bounds((part,), high=(OTHER,)), reverse=reverse, limit=_consts(limit) * bool(limit)
        )
        inner = replace(inner, filters=(_less(C, *_consts(most)),) * (most < 9))
        rights = sorted(TABLE, key=lambda row: _order(*row[1:3], row[0]), reverse=reverse)
        rights = [row for row in rights if None not in row and row[3] < most]

        def matches(left, rights=rights, limit=limit, listed=listed, conditions=conditions):
            found = [r for r in rights if r[1] in left[: 1 + listed] and r[2] <= left[1]][: limit or None]
            return [r for r in found if not conditions or left[1] < r[3]]

        node = ph.LookupJoin(
            layout={}, width=0, kind=JoinKind(kind), left=_left(), inner=inner, conditions=conditions
        )
        assert run(node) == _naive(kind, LEFT, matches)
    inner = _scan("", ph.Bounds((ph.KeyPart("equal", (KEY,)),)), point=True, filters=(_less(A, C),))
    expected = _naive(
        kind, LEFT, lambda left: [r for r in TABLE if r[0] == left[0] and r[1] is not None and r[1] < r[3]]
    )
    assert run(replace(node, inner=inner, conditions=())) == expected


SOME, NULL, SKIP = ph.KeyPart("list", _consts(3, None, 1, 3)), ph.KeyPart("null"), ph.KeyPart("skip")
BOUNDS = [
    (ph.Bounds((SOME, SOME)), lambda a, b: a in (1, 3) and b in (1, 3)),
    (ph.Bounds((NULL, NULL)), lambda a, b: a is None and b is None),
    (ph.Bounds((NULL,), low=_consts(3), low_inclusive=False), lambda a, b: a is None and b in (4, 5)),
    (ph.Bounds((SKIP, SOME)), lambda a, b: b in (1, 3)),
    (ph.Bounds((SKIP,), high=_consts(2), high_inclusive=False), lambda a, b: b in (0, 1)),
    (ph.Bounds((SOME,), low=_consts(None)), lambda a, b: False),
    (ph.Bounds(low=_consts(6, None)), lambda a, b: a in (7, 8)),
    (ph.Bounds(high=_consts(1, 2)), lambda a, b: a == 0 or (a == 1 and b in (0, 1, 2))),
]


@pytest.mark.parametrize("index", ["up", "down"])
@pytest.mark.parametrize(("bounds", "holds"), BOUNDS)
def test_index_scan_returns_the_rows_within_its_bounds(run, index, bounds, holds):
    rows = [row for row in TABLE if holds(*row[1:3])]
    rows.sort(key=lambda row: _order(*row[1:3]), reverse=index == "down")
    assert run(_scan(index, bounds)) == run(_scan(index, bounds, stops_early=True)) == rows
    assert run(_scan(index, bounds, reverse=True, limit=_consts(30, 10))) == rows[::-1][:40]
    filtered = _scan(index, bounds, reverse=True, limit=_consts(5), filters=(_less(C, *_consts(1)),))
    assert run(filtered) == [row for row in rows[::-1] if row[3] < 1][:5]


@pytest.mark.parametrize(("a", "b"), [(3, 2), (0, 2), (None, 2), (0, 99)])
def test_index_scan_returns_all_matching_rows_even_if_the_planner_expected_only_one(run, a, b):
    node = _scan("up", ph.Bounds(tuple(ph.KeyPart("equal", _consts(value)) for value in (a, b))), rows=1)
    rows = [row for row in TABLE if a is not None and row[1:3] == (a, b)]
    assert run(node) == rows
    assert run(replace(node, limit=_consts(3), reverse=True)) == rows[::-1][:3]


def test_unique_index_scan_returns_all_rows_with_a_null_key(run):
    assert run(_scan("one", ph.Bounds((NULL,)))) == [row for row in TABLE if row[2] is None]


def test_union_and_intersection_of_index_scans_return_at_least_the_matching_rows(run):
    a, b = (ph.IndexRange(_index(name), ph.Bounds((SOME,))) for name in ("down", "one"))
    few = ph.IndexRange(_index(""), ph.Bounds(high=_consts(9)))
    node = _scan(combination=ph.IndexCombination("OR", (few, ph.IndexCombination("AND", (a, b)))))
    expected = [row for row in TABLE if row[0] <= 9 or (row[1] in (1, 3) and row[2] in (1, 3))]
    assert run(node) == (expected if memory.SPILL_BYTES_MIN > 1 else TABLE)


@pytest.mark.parametrize("limit", [0, 5, 400])
def test_incremental_sort_matches_a_full_sort(run, limit):
    below = _scan("up", stops_early=True)
    items = (SortItem(A), SortItem(C, True), SortItem(ID))
    node = ph.SortRows(
        layout={}, width=4, input=below, items=items, presorted=1, limit=_consts(limit) * bool(limit)
    )
    assert run(node) == sorted(TABLE, key=lambda row: _order(row[1], -row[3]))[: limit or None]
