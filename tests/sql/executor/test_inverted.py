"""Inverted indexes return the same rows as a full scan after random writes."""

import json
from random import Random

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async, run_script
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import ColumnDesc, IndexDesc, TableDesc
from txndb.sql.executor.operators import similarity_search
from txndb.sql.executor.table import TableCodec
from txndb.sql.functions.trigrams import needed_trigrams
from txndb.sql.types import gin_keys
from txndb.sql.types.core import TEXT


def document(rng, depth=2):
    kind = rng.randrange(3) if depth else 0
    if kind == 0:
        return rng.choice((1, 1.0, 0, True, None, "a", "b", "1"))
    items = [document(rng, depth - 1) for _ in range(rng.randrange(3))]
    return items if kind == 1 else dict(zip(rng.sample("abc", 2), items, strict=False))


def values(rng):
    """Return random SQL literals for a JSON document, an array and a string."""
    array = ",".join(rng.choices(("1", "1.0", "2", "3", "NULL"), k=rng.randrange(3)))
    text = "".join(rng.choices(("ab", "AB", "ä", "Ä", "%", "_", "\\%"), k=rng.randrange(5)))
    return [
        f"'{v}'" if rng.random() < 0.9 else "NULL" for v in (json.dumps(document(rng)), f"{{{array}}}", text)
    ]


CONDITIONS = (
    *("j @> {0}", "{0} <@ j", "j ? 'a'", "j ?| '{{b,c,NULL}}'", "j ?& '{{a,b}}'", "j ?& '{{}}'"),
    *("a @> {1}", "a && {1}", "s LIKE '%' || {2} || '%'", "s ILIKE {2} || '%'"),
)
CHANGES = (
    "INSERT INTO {table} VALUES ({k}, {0}, {1}, {2}) ON CONFLICT (k) DO UPDATE SET j = excluded.j",
    "INSERT INTO {table} VALUES ({new}, {0}, {1}, {2})",
    "UPDATE {table} SET a = {1}, s = {2} WHERE k = {k}",
    "UPDATE {table} SET k = {new} WHERE k = {k}",
    "DELETE FROM {table} WHERE k = {k}",
)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["", "CONCURRENTLY"])
def test_gin_index_matches_a_full_scan_after_random_writes(how):
    async def run():
        rng, session = Random(how), await Database().session()
        for table in ("plain", "indexed"):
            await session.execute(f"CREATE TABLE {table} (k int PRIMARY KEY, j jsonb, a numeric[], s text)")
        for turn in range(200):
            change, given, k = rng.choice(CHANGES), values(rng), rng.randrange(turn + 1)
            for table in ("plain", "indexed"):
                await session.execute(change.format(*given, table=table, k=k, new=turn))
            if turn == 80:
                await session.execute(f"CREATE INDEX {how} ON indexed USING gin (j, a, s gin_trgm_ops)")
            if turn == 120:
                # The GIN entries must stay valid if this rewrites the table.
                await session.execute("CREATE INDEX ON indexed (lower(s))")
        for condition in CONDITIONS:
            plan = "EXPLAIN SELECT k FROM indexed WHERE " + condition.format("'1'", "'{1}'", "'abc'")
            assert "Bitmap Index Scan" in str(await rows(session, plan))
            for _ in range(25):
                where = f"WHERE {condition.format(*values(rng))} ORDER BY k"
                expected = await rows(session, f"SELECT k FROM plain {where}")
                assert await rows(session, f"SELECT k FROM indexed {where}") == expected, where

    run_async(run())


def test_stored_format_of_gin_index_keys_does_not_change():
    columns = tuple(ColumnDesc(at, f"c{at}", oid) for at, oid in enumerate((23, 3802, 1007, 25)))
    index = IndexDesc(
        2, "i", (1, 2, 3), (False,) * 3, method="gin", opclasses=("jsonb_ops", "array_ops", "gin_trgm_ops")
    )
    table = TableDesc(100, 1, 1, "t", columns, 4, IndexDesc(1, "p", (0,), (False,), True), True, (index,))
    keys = TableCodec(table).inverted[0].keys((7, '{"a": [1.5]}', [3], "Abä"))
    assert [key.hex() for key in keys] == [
        "102964290251ba9d22fca59499f1002907",
        "1029642902510a35d1685425e28f002907",
        "1029642902516714998925c85de5002907",
        "10296429025136790a0fa9089894002907",
    ]


@pytest.mark.slow
def test_gist_index_on_range_types_and_scalars_matches_a_full_scan():
    bounds = ("'-Infinity'", "-1e30", "-70", "0", "0.25", "1", "8", "9", "4000", "1e400", "'NaN'")

    def some_range(rng):
        low, high = (rng.choice((bounds[at],) * 5 + ("NULL",)) for at in sorted(rng.choices(range(11), k=2)))
        return f"numrange({low}, {high}, '{rng.choice(('[)', '[]', '()'))}')"

    async def run():
        rng, session = Random(1), await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, n numeric, r numrange)")
        await session.execute("CREATE INDEX ON t USING gist (n, r)")
        for k in range(80):
            await session.execute(f"INSERT INTO t VALUES ({k}, {rng.choice(bounds)}, {some_range(rng)})")
        await session.execute("UPDATE t SET r = r * numrange(0, 9), k = -k WHERE k % 5 = 0")
        await session.execute("SET enable_seqscan = off")
        for condition in (
            "r && {0}",
            "r @> {0}",
            "{0} @> r",
            "r = {0}",
            "r -|- {0}",
            "r @> {1}",
            "n = {1} * 1.0",
        ):
            for _ in range(12):
                where = condition.format(some_range(rng), f"({rng.choice(bounds)})::numeric")
                assert "Bitmap Index Scan" in str(
                    await rows(session, f"EXPLAIN SELECT k FROM t WHERE {where}")
                )
                expected = await rows(session, f"SELECT k FROM t WHERE ({where})::int = 1 ORDER BY k")
                assert await rows(session, f"SELECT k FROM t WHERE {where} ORDER BY k") == expected, where

    run_async(run())


SIMILAR = ("s % {}", "{} % s", "{} <% s", "s %> {}", "{} <<% s", "s %>> {}")
THRESHOLDS = ("similarity", "word_similarity", "strict_word_similarity")


def some_text(rng):
    parts = ("a", "ab", "AB", "abc", "7", "ä", "İ", "ж", " ", " ", "-", "_", "?", "—", "\n")
    return "'" + "".join(rng.choices(parts, k=rng.randrange(7))) + "'::text"


async def uses_index(session, condition):
    return "Bitmap Index Scan" in str(await rows(session, f"EXPLAIN SELECT k FROM t WHERE {condition}"))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["gin", "gist"])
def test_search_by_similarity_matches_a_full_scan(method, monkeypatch):
    monkeypatch.setattr(similarity_search, "PAGE_ENTRIES", 6)
    monkeypatch.setattr(similarity_search, "FEW_CANDIDATES", 3)

    async def run():
        rng, session = Random(method), await Database().session()
        await run_script(session, "CREATE EXTENSION pg_trgm; CREATE TABLE t (k int PRIMARY KEY, s text)")
        await session.execute(
            f"INSERT INTO t VALUES {', '.join(f'({k}, {some_text(rng)})' for k in range(90))}"
        )
        await run_script(
            session, f"CREATE INDEX ON t USING {method} (s {method}_trgm_ops); SET enable_seqscan = off"
        )
        await run_script(session, "BEGIN; UPDATE t SET s = nullif(reverse(s), 'a'), k = -k WHERE k % 4 = 0")
        for condition in SIMILAR:
            assert await uses_index(session, condition.format("'abc'"))
            for _ in range(20):
                for name in THRESHOLDS:
                    await session.execute(
                        f"SET pg_trgm.{name}_threshold = {rng.choice((0, 0.1, 0.2, 0.3, 0.5, 1))}"
                    )
                where = condition.format(some_text(rng))
                expected = await rows(session, f"SELECT k FROM t WHERE ({where})::int = 1 ORDER BY k")
                assert await rows(session, f"SELECT k FROM t WHERE {where} ORDER BY k") == expected, where
            await session.execute("COMMIT AND CHAIN")

    run_async(run())


def test_word_trigrams_include_all_that_similarity_counts():
    rng = Random(1)
    terms_of = gin_keys.terms_of("trigrams", TEXT, has_word_trigrams=True)
    for _ in range(2000):
        text = some_text(rng).split("'")[1]
        assert set(map(gin_keys.folded, needed_trigrams(text, 1)[0])) <= set(terms_of(text)), text
    stored_format = b"ab-|b-?|  a| ab|  ?|ab | ? "
    assert terms_of("Ab-ä") == stored_format.split(b"|")


def test_earlier_trigram_index_serves_similarity_only_once_it_is_rebuilt():
    async def run():
        db = Database(version=Since.WORD_TRIGRAMS - 1)
        session = await db.session()
        await run_script(session, "CREATE EXTENSION pg_trgm; CREATE TABLE t (k int PRIMARY KEY, s text)")
        await run_script(
            session, "CREATE INDEX ON t USING gin (s gin_trgm_ops); INSERT INTO t VALUES (1, 'word')"
        )
        await db.upgrade(Since.WORD_TRIGRAMS)
        await run_script(session, "INSERT INTO t VALUES (2, 'wo'); SET enable_seqscan = off")
        for is_rebuilt in (False, True):
            assert await uses_index(session, "s LIKE '%ord'")
            assert await uses_index(session, "s % 'wor'") == is_rebuilt
            assert await rows(session, "SELECT k FROM t WHERE s LIKE '%ord'") == [(1,)]
            assert await rows(session, "SELECT k FROM t WHERE s % 'wor' ORDER BY k") == [(1,), (2,)]
            await session.execute("REINDEX TABLE t")

    run_async(run())


def test_search_by_similarity_locks_out_a_similar_row():
    async def run():
        db = Database()
        reader, writer = await db.session(), await db.session()
        await run_script(reader, "CREATE EXTENSION pg_trgm; CREATE TABLE t (k int PRIMARY KEY, s text)")
        await run_script(reader, "CREATE INDEX ON t USING gin (s gin_trgm_ops); SET enable_seqscan = off")
        await run_script(reader, "BEGIN; INSERT INTO t VALUES (1, 'one'); SELECT k FROM t WHERE s % 'word'")
        await run_script(writer, "SET lock_timeout = 1; INSERT INTO t VALUES (2, 'other')")
        assert (await outcome(writer, "INSERT INTO t VALUES (3, 'words')")).error == "55P03"

    run_async(run())
