"""A bug surfaces as an internal error, and not as an unsupported feature, a limit or a missing value.

No input is known to cause these errors, so each test puts a fault into a function.
"""

from __future__ import annotations

import pytest

from tests.support.sql.harness import new_session, rows, run_async
from txndb.exceptions import InternalError, SqlError, UnavailableError, best_effort
from txndb.sql.executor.codegen import Codegen


@pytest.mark.parametrize(
    ("target", "fault", "sql"),
    [
        ("txndb.sql.binder.scalar.functions.value_function", KeyError("bug"), "SELECT current_date"),
        (
            "txndb.sql.system.functions.default_text",
            AttributeError("bug"),
            "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef",
        ),
        ("txndb.sql.binder.scalar.functions.common_type", InternalError("bug"), "SELECT a IN (1, 2) FROM t"),
    ],
)
def test_fault_is_not_hidden(
    monkeypatch: pytest.MonkeyPatch, target: str, fault: Exception, sql: str
) -> None:
    def broken(*_arguments: object, **_options: object) -> None:
        raise fault

    async def check() -> None:
        session = await new_session()
        await rows(session, "CREATE TABLE t (a int DEFAULT 1)")
        monkeypatch.setattr(target, broken)
        with pytest.raises(type(fault), match="bug"):
            await rows(session, sql)

    run_async(check())


def test_only_deep_nesting_makes_generated_code_too_complex() -> None:
    with pytest.raises(SyntaxError):
        Codegen({}, 0).function("r", "r +")
    with pytest.raises(SqlError, match="too complex"):
        Codegen({}, 0).function("r", "(" * 300 + "r" + ")" * 300)


def test_expression_that_its_object_does_not_have_is_null() -> None:
    async def check() -> None:
        session = await new_session()
        await rows(session, "CREATE TABLE t (a int)")
        await rows(session, "CREATE SEQUENCE s")
        for kind in ("DEFAULT", "PREDICATE", "INDEX", "FILTER", "CHECK", "USING"):
            sql = f"SELECT pg_get_expr(format('{{{kind} %s 99}}', oid), oid) FROM pg_class WHERE relname IN ('s', 't')"
            assert await rows(session, sql) == [(None,), (None,)]

    run_async(check())


def test_optional_step_logs_an_internal_error_and_no_other(caplog: pytest.LogCaptureFixture) -> None:
    for error in (InternalError("bug"), UnavailableError("no quorum"), TimeoutError()):
        with best_effort(TimeoutError):
            raise error
    assert [str(record.exc_info[1]) for record in caplog.records] == ["bug"]
