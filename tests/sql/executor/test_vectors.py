"""The vector type, and nearest-neighbor searches with and without an index."""

from random import Random

import numpy as np
import pytest

import txndb
from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.sql.catalog.descriptors import ColumnDesc, IndexDesc, TableDesc
from txndb.sql.ddl.index_data import centroids
from txndb.sql.executor.indexes.vector_index import quantize
from txndb.sql.executor.operators import nearest_scan
from txndb.sql.executor.table import TableCodec
from txndb.sql.types import embeddings, hstore
from txndb.sql.types.core import VECTOR
from txndb.sql.types.numeric.floats import format_float4
from txndb.storage import mvcc

pytestmark = pytest.mark.slow

ANSWERS = {
    "' [1, -0.5,1e-5 ,1234567,0.1,0]'::vector": "[1,-0.5,1e-05,1.234567e+06,0.1,0]",
    "'[1,2]'::vector + '[3,4]'": "[4,6]",
    "'[1,2]'::vector * '[3,4]' - '[1,1]'": "[2,7]",
    "'[1,2]'::vector || '[3]'": "[1,2,3]",
    "'[0,0]'::vector <-> '[3,4]'": "5",
    "'[1,2]'::vector <#> '[3,4]'": "-11",
    "'[1,2]'::vector <=> '[2,4]'": "0",
    "'[1,2]'::vector <=> '[0,0]'": "NaN",
    "'[0,0]'::vector <+> '[3,-4]'": "7",
    "l2_distance('[3e38]', '[-3e38]')": "Infinity",
    "inner_product('[1,2]', '[3,4]')": "11",
    "vector_norm('[3,4]') + vector_dims('[1,2,3]')": "8",
    "l2_normalize('[3,4]')": "[0.6,0.8]",
    "subvector('[1,2,3,4]', 0, 3)": "[1,2]",
    "binary_quantize('[1,0,-1]')": "100",
    "ARRAY[1.5, 2]::vector::real[]": "{1.5,2}",
    "'[-0]'::vector = '[0]' AND '[-2,9]'::vector < '[-1,0]' AND '[1]'::vector < '[1,0]'": "t",
    "avg(v) || sum(v) FROM unnest(ARRAY['[1,2]', NULL, '[2,5]']::vector[]) v": "[1.5,3.5,3,7]",
    "avg(v) FROM unnest('{}'::vector[]) v": None,
    "'[0.1,2049,1e-8,65519]'::halfvec": "[0.099975586,2048,0,65504]",
    "'[2048,1]'::halfvec + '[1,1]' || ARRAY[3]::halfvec": "[2048,2,3]",
    "'[2049]'::vector <-> '[2048]'::halfvec": "0",
    "'[2049]'::vector::halfvec(1)::vector::real[]": "{2048}",
    "l2_norm('[3,4]') || l2_normalize('[3,4]'::halfvec)::text": "5[0.60009766,0.7998047]",
    "avg(v) FROM unnest(ARRAY['[0]', '[0]', '[1]']::halfvec[]) v": "[0.33325195]",
    "binary_quantize('[1,0,1]'::halfvec)::bit(3) <~> '011'": "2",
    "(B'1110' <%> B'0111') + jaccard_distance('00', '00')": "1.5",
}
ERRORS = {
    "22P02": ("'1,2'::vector", "'[1,]'::vector", "'[1_0]'::vector", "'[1] x'::vector"),
    "22000": (
        *(
            "'[]'::vector",
            "'[NaN]'::vector",
            "'[4e38]'::vector",
            "'[1,2]'::vector(3)",
            "'{{1}}'::real[]::vector",
        ),
        *("'[Infinity]'::halfvec", "B'1' <~> B'10'"),
        *("'[1]'::vector <-> '[1,2]'", "avg(v) FROM unnest(ARRAY['[1]', '[1,2]']::vector[]) v"),
    ),
    "22003": (
        *("'[3e38]'::vector + '[3e38]'", "'[1e-37]'::vector * '[1e-37]'", "'[65520]'::halfvec"),
        *("'[65504]'::halfvec + '[16]'", "'[1e-7]'::halfvec * '[1e-7]'", "'[1e5]'::vector::halfvec"),
    ),
    "22004": ("'{NULL}'::real[]::vector",),
    "22023": ("'[1]'::vector(0)", "'[1]'::vector(16001)"),
    "54000": (
        "ts_headline(repeat('cat ', 70), 'cat', 'HighlightAll=1,StopSel=' || repeat('x', 1000000))",
        "ts_headline(to_jsonb(array_fill('cat'::text, '{70}')), 'cat', 'StopSel=' || repeat('x', 1000000))",
        "array_fill(0, ARRAY[16001])::vector",
        "crypt('a', gen_salt('bf', 13))",
        "normalize('a' || repeat(chr(769) || chr(790), 501))",
    ),
    "42601": ("'a=>'::hstore", "'a'::hstore", "'a=>\"b'::hstore"),
    "0A000": ("gen_salt('des')",),
}


def test_extension_expressions_give_the_expected_values_and_errors():
    async def run():
        session = await Database().session()
        for sql, expected in ANSWERS.items():
            assert (await outcome(session, f"SELECT {sql}")).rows == [[expected]], sql
        for code, statements in ERRORS.items():
            for sql in statements:
                assert (await outcome(session, f"SELECT {sql}")).error == code, sql

    run_async(run())


@pytest.mark.quick
def test_vector_halfvec_and_hstore_round_trip_in_binary_format():
    for name, elements in (("vector", "3f800000 c0200000"), ("halfvec", "3c00 c100")):
        values, sent = embeddings.values_of(name), bytes.fromhex(f"0002 0000 {elements}")
        assert embeddings.to_array(value := values.decode(sent)) == [1, -2.5]
        assert values.encode(value) == sent
    sent = bytes.fromhex("00000002 00000001 61 ffffffff 00000001 62 00000000")
    assert hstore.load(value := hstore.VALUES.decode(sent)) == {"a": None, "b": ""}
    assert hstore.VALUES.encode(value) == sent


def test_vector_elements_are_formatted_like_float4():
    rng = np.random.default_rng(1)
    value = embeddings.make(rng.normal(size=3000).round(7) * 10.0 ** rng.integers(-6, 8, size=3000))
    assert (
        embeddings.values_of("vector").format(value)
        == f"[{','.join(map(format_float4, embeddings.to_array(value)))}]"
    )


def point(rng):
    center = rng.randrange(8)
    return f"'{[round(rng.gauss(10 * (center >> at & 1) - 5, 1), 3) for at in range(4)]}'"


async def session_with_vectors(rng, *definitions):
    session = await Database().session()
    for sql in definitions or ("CREATE TABLE t (k int PRIMARY KEY, v vector(4))",):
        await session.execute(sql)
    values = (f"({k}, {point(rng) if k % 50 else 'NULL'})" for k in range(600))
    await session.execute(f"INSERT INTO t VALUES {', '.join(values)}, (600, '[0,0,0,0]')")
    return session


async def check_searches(session, rng, operator, expected_in_plan):
    """Assert that nearest-neighbor queries (`ORDER BY v <-> ... LIMIT n`) return the same rows as an ordinary sort.

    The expected rows come from ordering by `distance + 0`, which the planner does not recognize as a nearest-neighbor
    search. The plan of the unfiltered query must contain the text `expected_in_plan`.
    """
    for where, limit in (("true", "5"), ("k % 2 = 0", "3 OFFSET 2"), ("k % 97 = 0", "7"), ("true", "NULL")):
        for query in (point(rng), "NULL", "(SELECT v FROM t WHERE k = 7)"):
            sql = f"SELECT k, v {operator} {query} FROM t WHERE {where} ORDER BY {{}}, k LIMIT {limit}"
            if (where, limit) == ("true", "5") and query != "NULL":
                assert expected_in_plan in str(await rows(session, "EXPLAIN " + sql.format(2)))
            expected = await outcome(session, sql.format(f"(v {operator} {query}) + 0"))
            assert expected.rows, expected
            assert await outcome(session, sql.format(2)) == expected, sql


@pytest.mark.parametrize(
    ("type_", "operator"), [*(("vector", one) for one in embeddings.DISTANCES), ("halfvec", "<=>")]
)
def test_nearest_neighbor_search_matches_a_full_sort(type_, operator, monkeypatch):
    monkeypatch.setattr(centroids, "DIVIDED_ROWS_MIN", 100)

    async def run():
        session = await session_with_vectors(
            rng := Random(operator), f"CREATE TABLE t (k int PRIMARY KEY, v {type_}(4))"
        )
        await check_searches(session, rng, operator, "Nearest: ")
        await session.execute(
            f"CREATE INDEX i ON t USING hnsw (v {type_}_{embeddings.DISTANCES[operator]}_ops)"
        )
        await session.execute("SET enable_seqscan = off")
        await session.execute("BEGIN")
        for k in range(1, 30, 3):
            await session.execute(f"UPDATE t SET v = {point(rng)}, k = -k WHERE k = {k + 9}")
            await session.execute(f"DELETE FROM t WHERE k = {k + 100}")
        await check_searches(session, rng, operator, "Index Scan using i")
        await session.execute("COMMIT")
        await check_searches(session, rng, operator, "Index Scan using i")

    run_async(run())


def measure_recall(vectors, queries, operator, limit):
    """Return the share of the true nearest vectors that an hnsw index finds with default settings."""

    async def run():
        session = await Database().session()
        await session.execute(f"CREATE TABLE t (k int PRIMARY KEY, v vector({vectors.shape[1]}))")
        values = ", ".join(f"({k}, '{vector}')" for k, vector in enumerate(vectors.tolist()))
        await session.execute(f"INSERT INTO t VALUES {values}")
        await session.execute(f"CREATE INDEX ON t USING hnsw (v vector_{embeddings.DISTANCES[operator]}_ops)")
        await session.execute("SET enable_seqscan = off")
        hits = 0
        for query in queries:
            search = f"SELECT k FROM t ORDER BY v {operator} '{query.tolist()}' LIMIT {limit}"
            nearest = embeddings.measure(operator, vectors, query).argsort()[:limit]
            hits += sum(int(k) in nearest for (k,) in await rows(session, search))
        return hits / (limit * len(queries))

    return run_async(run())


@pytest.mark.parametrize("operator", ["<->", "<#>"])
def test_hnsw_finds_the_nearest_of_unclustered_vectors(operator, monkeypatch):
    monkeypatch.setattr(centroids, "DIVIDED_ROWS_MIN", 100)
    vectors = np.random.default_rng(1).normal(size=(800, 16)).round(2)
    assert measure_recall(vectors, vectors[:10], operator, limit=10) >= 0.95


@pytest.mark.parametrize(
    "operator",
    ["<#>", "<=>"],
)
def test_hnsw_finds_the_nearest_of_clusters_far_from_the_origin(operator, monkeypatch):
    monkeypatch.setattr(centroids, "DIVIDED_ROWS_MIN", 100)
    rng = np.random.default_rng(1)
    centers = rng.normal(size=(10, 48))
    vectors = (centers[rng.integers(0, 10, 1540)] + 0.5 * rng.normal(size=(1540, 48))).round(2)
    vectors[:, 0] += 100
    assert measure_recall(vectors[40:], vectors[:40], operator, limit=1) >= 0.95


def record_calls(monkeypatch, owner, name):
    """Return a list that receives the positional arguments of each call of a method."""
    calls = []
    method = getattr(owner, name)

    def recording(self, *arguments, **options):
        calls.append(arguments)
        return method(self, *arguments, **options)

    monkeypatch.setattr(owner, name, recording)
    return calls


def test_vector_index_is_skipped_only_while_searches_need_too_many_lists(monkeypatch):
    monkeypatch.setattr(centroids, "DIVIDED_ROWS_MIN", 100)
    searches = record_calls(monkeypatch, nearest_scan.VectorIndexScan, "_search")
    period = nearest_scan.RETRY_INDEX_EVERY

    async def count_index_searches(session, where):
        """Run a query for two periods, and return how often it used the index in the second."""
        for _ in range(2):
            searches.clear()
            for _ in range(period):
                await rows(session, f"SELECT k FROM t WHERE {where} ORDER BY v <-> '[0,0,0,0]' LIMIT 50")
        return len(searches)

    async def run():
        session = await session_with_vectors(Random(1))
        await session.execute("CREATE INDEX ON t USING hnsw (v vector_l2_ops)")
        await session.execute("SET enable_seqscan = off")
        # All clusters are equally far from the query vector.
        assert await count_index_searches(session, "true") == 1
        monkeypatch.setattr(nearest_scan, "WIDEST_SHARE", 2)
        assert await count_index_searches(session, "true") == period
        assert await count_index_searches(session, "k % 2 = 5") == period

    run_async(run())


def test_short_list_of_a_vector_index_is_cached_until_it_changes(monkeypatch):
    engine_reads = record_calls(monkeypatch, mvcc.Scanner, "page")
    search = "SELECT k FROM t ORDER BY v <-> '[0,0]' LIMIT 1"
    with txndb.connect(":memory:", autocommit=True) as connection:
        connection.execute("CREATE TABLE t (k int PRIMARY KEY, v vector(2))")
        connection.execute("CREATE INDEX ON t USING hnsw (v vector_l2_ops)")
        connection.execute("INSERT INTO t VALUES (1, '[5,5]'), (2, '[9,9]')")
        engine_reads.clear()
        for _ in range(3):
            assert connection.execute(search).fetchall() == [(1,)]
        assert len(engine_reads) == 1
        connection.execute("INSERT INTO t VALUES (3, '[1,1]')")
        assert connection.execute(search).fetchall() == [(3,)]


def test_vector_index_created_on_an_empty_partitioned_table_finds_later_rows():
    async def run():
        session = await session_with_vectors(
            rng := Random(1),
            "CREATE TABLE t (k int PRIMARY KEY, v vector(4)) PARTITION BY RANGE (k)",
            "CREATE TABLE a PARTITION OF t FOR VALUES FROM (0) TO (300)",
            "CREATE INDEX ON t USING ivfflat (v) WITH (lists = 5)",
            "CREATE TABLE b PARTITION OF t DEFAULT",
        )
        await check_searches(session, rng, "<->", "Index Scan using b_v_idx")

    run_async(run())


def test_ivfflat_probes_setting_controls_search_accuracy(monkeypatch):
    monkeypatch.setattr(centroids, "DIVIDED_ROWS_MIN", 100)

    async def run():
        session = await session_with_vectors(Random(2))
        await session.execute("CREATE INDEX CONCURRENTLY ON t USING ivfflat (v) WITH (lists = 9)")
        search = "SELECT k FROM t ORDER BY v <-> '[0,0,0,0]' LIMIT 60"
        exact = await rows(session, "SELECT k FROM t ORDER BY vector_norm(v) LIMIT 60")
        assert len(few := await rows(session, search)) == 60
        assert few != exact
        await session.execute("SET ivfflat.probes = 9")
        assert await rows(session, search) == exact

    run_async(run())


def test_nearest_neighbor_search_distinguishes_vectors_that_are_equal_after_quantization():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, v vector(2))")
        await session.execute("CREATE INDEX ON t USING hnsw (v vector_l2_ops)")
        await session.execute(
            "INSERT INTO t SELECT g, ARRAY[1000, g / 1000.0] FROM generate_series(1, 900) g"
        )
        assert await rows(session, "SELECT k FROM t ORDER BY v <-> '[1000,0.8]' LIMIT 1") == [(800,)]

    run_async(run())


@pytest.mark.quick
def test_nearest_neighbor_search_ignores_dimension_mismatches_in_rows_that_the_filter_excludes():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, model int, v vector)")
        await session.execute("INSERT INTO t VALUES (1, 1, '[1]'), (2, 2, '[1,2]'), (3, 2, '[3,4]')")
        assert await rows(session, "SELECT k FROM t WHERE model = 2 ORDER BY v <-> '[3,3]' LIMIT 1") == [(3,)]
        assert (await outcome(session, "SELECT k FROM t ORDER BY v <-> '[3,3]' LIMIT 1")).error == "22000"
        assert (await outcome(session, "CREATE INDEX ON t USING hnsw (v vector_l2_ops)")).error == "22023"
        await session.execute("CREATE INDEX i ON t USING hnsw ((v::vector(2)) vector_l2_ops) WHERE model = 2")
        search = "SELECT k FROM t WHERE model = 2 ORDER BY v::vector(2) <-> '[3,3]' LIMIT 1"
        assert "using i" in str(await rows(session, f"EXPLAIN {search}"))
        assert await rows(session, search) == [(3,)]

    run_async(run())


@pytest.mark.quick
def test_stored_format_of_vector_index_entries_does_not_change():
    columns = (ColumnDesc(0, "k", 23), ColumnDesc(1, "v", VECTOR.oid, 2))
    lists = tuple(quantize(np.array(one), 63) for one in ([0, 1], [5, -2]))
    index = IndexDesc(2, "i", (1,), (False,), method="hnsw", opclasses=("vector_l2_ops",), centroids=lists)
    table = TableDesc(100, 1, 1, "t", columns, 2, IndexDesc(1, "p", (0,), (False,), True), True, (index,))
    ((key, value),) = TableCodec(table).inverted[0].keys((7, embeddings.make([127, -3]))).items()
    assert (key.hex(), value.hex()) == ("102964290229012907", "92c4060000803f7ffdc4022907")


@pytest.mark.parametrize(
    ("operator", "operator_class"), [("<->", "l2"), ("<=>", "cosine"), ("<#>", "ip"), ("<+>", "l1")]
)
@pytest.mark.parametrize("dimensions", [2, 67])
def test_secondary_sort_keys_break_ties_between_equal_vectors(operator, operator_class, dimensions):
    random = Random(dimensions)
    vectors = [str([random.uniform(-1, 1) for _ in range(dimensions)]) for _ in range(4)]

    async def run():
        session = await Database().session()
        await session.execute("CREATE EXTENSION vector")
        await session.execute(f"CREATE TABLE t (id serial PRIMARY KEY, v vector({dimensions}))")
        for vector, copies in zip(vectors, (41, 151, 3, 0), strict=True):
            await session.execute(f"INSERT INTO t (v) SELECT '{vector}' FROM generate_series(1, {copies})")
        for step in ("ANALYZE t", f"CREATE INDEX ON t USING hnsw (v vector_{operator_class}_ops)"):
            await session.execute(step)
            for vector in vectors:
                query = f"SELECT id FROM t ORDER BY (v {operator} '{vector}')"
                for rest in (
                    ", id DESC LIMIT 3",
                    ", id DESC LIMIT 3 OFFSET 2",
                    " FETCH FIRST 2 ROWS WITH TIES",
                ):
                    assert await rows(session, query + rest) == await rows(session, f"{query} + 0{rest}")

    run_async(run())
