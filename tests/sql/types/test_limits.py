"""Results too long for a table's line, and work that must end soon or be refused."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable
from decimal import Context, Decimal
from random import Random

import pytest

from txndb.errors import SqlError
from txndb.sql.functions import arrays
from txndb.sql.functions import math as math_functions
from txndb.sql.types.numeric import decimals, longmath, numericmath
from txndb.sql.types.numeric.templates import number_to_char
from txndb.sql.types.text import strings
from txndb.sql.types.text.patterns import ilike_matcher, like_matcher

LARGEST = Decimal("1e131071")
SOON_S = 0.5


def soon(work: Callable[[], object]) -> object:
    """The result of work that takes a small part of a second of this thread."""
    began_s = time.thread_time()
    result = work()
    assert time.thread_time() - began_s < SOON_S
    return result


def test_the_longest_numbers() -> None:
    assert soon(lambda: numericmath.sqrt(Decimal("1e131070"))) == Decimal("1e65535")
    assert soon(lambda: decimals.divide(LARGEST, Decimal(2))) == Decimal("5e131070")
    assert soon(lambda: math_functions.factorial(32_177)) == decimals.multiply(
        math_functions.factorial(32_176), Decimal(32_177)
    )
    almost_one = Decimal("0." + "9" * 2000)
    logarithm = soon(lambda: numericmath.log(almost_one, Decimal(10)))
    assert isinstance(logarithm, Decimal) and logarithm.adjusted() == 2000
    assert soon(lambda: numericmath.power(Decimal("7.5"), Decimal("2900.5"))) != 0
    assert soon(lambda: numericmath.power(Decimal("0.5"), Decimal("9" * 2000))) == 0


def test_square_roots_are_rounded_half_up() -> None:
    assert decimals.square_root(Decimal(20), 0) == 4
    assert decimals.square_root(Decimal("20.25"), 1) == Decimal("4.5")
    # A hair below 10^30 + 0.5, which guard digits alone do not show.
    assert decimals.square_root(Decimal(10) ** 60 + Decimal(10) ** 30, 0) == Decimal(10) ** 30


@pytest.mark.parametrize("digits", [160, 1000])
def test_long_logarithms_and_attributes_of_e(digits: int) -> None:
    rng, context = Random(digits), Context(prec=digits, Emin=-999_999, Emax=999_999)
    for _ in range(10):
        value = Decimal(rng.random()) * Decimal(10) ** rng.randrange(-9, 9)
        near_one = Decimal(1) + Decimal(rng.uniform(-1, 1)) * Decimal(10) ** -rng.randrange(1, digits)
        for argument in (value, near_one):
            assert _close(longmath.ln(argument, context), argument.ln(context), context)
        power = Decimal(rng.uniform(-5000, 5000))
        assert _close(longmath.exp(power, context), power.exp(context), context)


def _close(a: Decimal, b: Decimal, context: Context) -> bool:
    """Whether the last digit alone may differ."""
    return abs(context.subtract(a, b)) <= abs(b).scaleb(2 - context.prec, context)


def test_nothing_fills_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    large = "x" * 10_000
    monkeypatch.setattr(arrays, "ELEMENTS_MAX", 3)
    for work in (
        lambda: strings.replace(large, "x", large),
        lambda: strings.join(large, [""] * 10_000),
        lambda: strings.concatenate(large * 6000, large * 6000),
        lambda: strings.format_sql("%2147483647s", ["a"]),
        lambda: strings.format_sql("%40000000s%40000000s", ["a", "b"]),
        lambda: arrays.concatenate([1, 2], [3, 4]),
    ):
        with pytest.raises(SqlError) as raised:
            work()
        assert raised.value.code == "54000"
    assert strings.replace(large, "y", large) == large


@pytest.mark.parametrize("number", [LARGEST, -LARGEST])
def test_the_longest_numbers_have_no_roman_form(number: Decimal) -> None:
    """They were made integers first: two seconds in which nobody else ran."""
    assert soon(lambda: number_to_char(number, "RN")) == "#" * 15


def test_common_divisors_and_multiples_of_the_longest_numbers() -> None:
    least = Decimal("1e-16383")
    for other, divisor in ((LARGEST, LARGEST), (least, least), (Decimal("2.5"), Decimal("2.5"))):
        assert soon(lambda other=other: decimals.greatest_common(LARGEST, other)) == divisor
        assert soon(lambda other=other: decimals.least_common(LARGEST, other)) == LARGEST
    assert soon(lambda: decimals.greatest_common(Decimal("0." + "9" * 2000), LARGEST)) == Decimal("1e-2000")


def test_common_divisors_and_multiples_are_those_of_the_digits() -> None:
    rng = Random(1)
    for bits in [0, 1, 4, 30] * 50 + [30_000]:
        common, scale = rng.getrandbits(bits), rng.randrange(4)
        a, b = (common * rng.getrandbits(bits) * rng.choice((1, -1)) for _ in range(2))
        given = decimals.from_digits(a, scale), decimals.from_digits(b, 0)
        for ours, model in ((decimals.greatest_common, math.gcd), (decimals.least_common, math.lcm)):
            assert str(ours(*given)) == str(decimals.from_digits(model(a, b * 10**scale), scale))


def test_ordinals_of_long_numbers() -> None:
    assert number_to_char(Decimal("1" * 5000), "FM" + "9" * 5000 + "th") == "1" * 5000 + "th"


def _naive(pattern: str, value: str) -> bool:
    """LIKE by a regular expression."""
    parts = {"%": ".*", "_": "."}
    return re.fullmatch("".join(parts.get(c) or re.escape(c) for c in pattern), value, re.DOTALL) is not None


def test_like_is_what_it_says() -> None:
    rng = Random(1)
    for _ in range(20_000):
        pattern = "".join(rng.choice("ab%_%") for _ in range(rng.randrange(9)))
        value = "".join(rng.choice("ab") for _ in range(rng.randrange(10)))
        expected = _naive(pattern, value)
        assert like_matcher(pattern)(value) == ilike_matcher(pattern.upper())(value) == expected, (
            pattern,
            value,
        )


@pytest.mark.parametrize(
    "pattern", ["%a" * 12 + "%b", "a%" * 40 + "b", "%_" * 300 + "b", "%" + "a" * 9999 + "b%"]
)
def test_like_never_tries_a_place_twice(pattern: str) -> None:
    value = "a" * 1_000_000
    assert soon(lambda: like_matcher(pattern)(value)) is False
    assert soon(lambda: ilike_matcher(pattern)(value)) is False
