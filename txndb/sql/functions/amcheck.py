"""The functions of the extension amcheck, which run the checks of INSPECT for one index of any kind."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, REGCLASS, VOID


def _check(ctx: EvalContext, index_id: int, *_further_checks: bool) -> str:
    """PostgreSQL's flags ask for further checks. Here all checks always run, because an index has no pages to test."""
    if ctx.check_index is None:
        raise FeatureNotSupportedError("an index cannot be checked outside a session")
    ctx.check_index(index_id)
    return ""


def members() -> Iterator[Builtin]:
    for name, flags in (
        ("bt_index_check", ("heapallindexed", "checkunique")),
        ("bt_index_parent_check", ("heapallindexed", "rootdescend", "checkunique")),
        ("gin_index_check", ()),
    ):
        yield Function(
            name,
            (REGCLASS, *[BOOL] * len(flags)),
            VOID,
            _check,
            optional=len(flags),
            parameters=" ".join(("index", *flags)),
            needs="session",
            volatility="v",
            is_slow=True,
        )
