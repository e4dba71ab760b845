"""The details of notices and errors that the comparison with PostgreSQL's recorded answers does not cover."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.exceptions import RetryError
from txndb.sql.ddl.dispatch import CASCADES_LISTED_MAX
from txndb.sql.ddl.placement.spans import key_text
from txndb.sql.executor.table import table_codec
from txndb.sql.session.planning.source import Source


async def cascade_notice(view_count):
    session = await Database().session()
    await session.execute("CREATE TABLE t (a int)")
    for number in range(view_count):
        await session.execute(f"CREATE VIEW v{number} AS TABLE t")
    await session.execute("DROP TABLE t CASCADE")
    return session.notices[-1]


def test_cascade_names_a_single_object_in_the_message():
    notice = run_async(cascade_notice(1))
    assert (notice.message, notice.detail) == ("drop cascades to view v0", "")


def test_cascade_lists_several_objects_in_the_detail():
    notice = run_async(cascade_notice(2))
    assert notice.message == "drop cascades to 2 other objects"
    assert notice.detail == "drop cascades to view v0\ndrop cascades to view v1"


@pytest.mark.slow
def test_cascade_counts_the_objects_that_it_does_not_list():
    notice = run_async(cascade_notice(CASCADES_LISTED_MAX + 2))
    assert notice.detail.splitlines()[CASCADES_LISTED_MAX:] == ["and 2 other objects"]


def test_range_boundaries_and_serialization_failures_print_the_known_labels_of_an_enum_key():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TYPE mood AS ENUM ('new')")
        await session.execute("CREATE TABLE t (m mood PRIMARY KEY)")
        [(number,)] = await rows(session, "INSERT INTO t VALUES ('new') RETURNING m")
        catalog = session.context.functions.catalog
        codec = table_codec(catalog, catalog.table(session.context.info.database_id, "t"))
        assert key_text(catalog, codec.key_of((number,))) == "/t/t_pkey/new"
        for value, ending in ((number, '"t" key (m)=(new).'), (number + 1, '"t".')):
            error = RetryError("lost")
            error.key = codec.key_of((value,))
            session.planner.locate(Source(""), error)
            assert error.detail.endswith(ending)

    run_async(run())
