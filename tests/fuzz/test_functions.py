"""Every SQL function, operator, cast and aggregate quickly returns a value or a SQL error for extreme arguments.

Any other exception is an internal error, and a slow call would block the node's event loop. The arguments include the
limits of each type, empty and long strings, and format strings that request huge output.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from random import Random
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.fuzz.budget import budget
from tests.support.fuzz.values import VALUES
from tests.support.sql.type_cases import Argument, Case, evaluate
from txndb.sql.functions.registry import AGGREGATES, FUNCTIONS, OPERATORS
from txndb.sql.types.casts import all_casts
from txndb.sql.types.core import type_by_oid

pytestmark = pytest.mark.fuzz

_POLYMORPHIC: Final = {2276: 25, 2277: 1007, 2283: 23, 2776: 25, 5077: 1700, 5078: 1231}
_TEXT: Final = 25
_NEEDS_CATALOG: Final = (2205, 2249, 3500)
"""The oids of regclass and of the pseudo-types record and anyenum.

Built-ins that take them are not tested here, because writing such an argument needs a relation or a user-defined type.
"""


def signatures() -> Iterator[tuple[str, str, tuple[int, ...], int | None]]:
    """Yield the kind, name, argument types and variadic type of every function, operator, aggregate and cast."""
    for name, functions in FUNCTIONS.items():
        for function in functions:
            if not set(_NEEDS_CATALOG) & set(function.args):
                yield "fn", name, function.args, function.variadic and function.variadic.oid
    for name, operators in OPERATORS.items():
        for operator in operators:
            if operator.args[0] not in _NEEDS_CATALOG:
                yield "op", name, operator.args, None
    for name, aggregates in AGGREGATES.items():
        for aggregate in aggregates:
            if aggregate.args and not aggregate.prepare and not set(_NEEDS_CATALOG) & set(aggregate.args):
                yield "agg", name, aggregate.args, None
    for source, target, _, _ in all_casts():
        if type_by_oid(source).name in VALUES and type_by_oid(target).name in VALUES:
            yield "cast", f'"{type_by_oid(target).name}"', (source,), None
    for name in (
        "numeric(5,2)",
        "numeric(3,-2)",
        "varchar(3)",
        "char(3)",
        "timestamp(0)",
        "interval(2)",
        "date",
        "uuid",
    ):
        yield "cast", name, (_TEXT,), None


def argument(rng: Random, oid: int) -> Argument:
    """Return a random edge-case literal of the given type."""
    wanted = type_by_oid(_POLYMORPHIC.get(oid, oid))
    if rng.random() < 0.06:
        return Argument(f'"{wanted.name}"', (None,))
    if not wanted.element:
        return Argument(f'"{wanted.name}"', (rng.choice(VALUES[wanted.name]),))
    if wanted.oid in (22, 30):
        return Argument(wanted.name, (rng.choice(("", "1", "1 2 3")),))
    items = [text for text in VALUES[type_by_oid(wanted.element).name] if len(text) < 50]
    one, two = ('"' + re.sub(r'(["\\])', r"\\\1", rng.choice(items)) + '"' for _ in range(2))
    shapes = (
        "{}",
        "{NULL}",
        f"{{{one}}}",
        f"{{{one},{two}}}",
        f"{{{{{one}}},{{{two}}}}}",
        f"{{{{{one},{two}}}}}",
    )
    return Argument(wanted.name, (rng.choice((*shapes, f"[-1:0]={{{one},{two}}}")),))


def rows(rng: Random, oid: int) -> Argument:
    """Return three random input values for an aggregate."""
    several = [argument(rng, oid) for _ in range(3)]
    return Argument(several[0].type_name, tuple(one.literals[0] for one in several))


def call(rng: Random, signature: tuple[str, str, tuple[int, ...], int | None]) -> Case:
    """Return a call of the given overload with random arguments."""
    kind, name, oids, repeated = signature
    if kind == "agg":
        return Case(kind, name, tuple(rows(rng, oid) for oid in oids))
    if repeated is not None:
        oids += (repeated,) * rng.randrange(1, 4)
    return Case(kind, name, tuple(argument(rng, oid) for oid in oids))


SIGNATURES: Final = tuple(signatures())


@budget(3)
@given(st.integers(0, 2**32))
def test_builtins_return_a_value_or_sql_error_for_extreme_arguments(seed: int) -> None:
    """Call every overload once per seed. `evaluate` raises if a call is slow or fails with anything but a SQL error."""
    rng = Random(seed)
    for signature in SIGNATURES:
        case = call(rng, signature)
        try:
            answer = evaluate(case, "Europe/Berlin")
        except Exception as error:
            error.add_note(case.sql[:300])
            raise
        assert not answer.startswith("error XX"), f"{answer}: {case.sql[:300]}"
