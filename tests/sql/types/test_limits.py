"""Operations on huge SQL values finish quickly or are rejected.

Most expression tests are in `tables/*.txt`, but these values are too long to write out there.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from decimal import Context, Decimal
from random import Random

import pytest

from tests.support.timing import fewer_steps_than
from txndb.exceptions import SqlError
from txndb.sql.functions import arrays
from txndb.sql.functions import math as math_functions
from txndb.sql.types.numeric import decimals, longmath, numericmath
from txndb.sql.types.numeric.templates import number_to_char
from txndb.sql.types.text import strings
from txndb.sql.types.text.patterns import ilike_matcher, like_matcher

LARGEST = Decimal("1e131071")
STEPS_MAX = 10_000_000


def assert_fast(work: Callable[[], object]) -> object:
    """Return the result of `work`, and assert that it took less time than `STEPS_MAX` steps of a reference loop."""
    with fewer_steps_than(STEPS_MAX):
        return work()


@pytest.mark.slow
def test_arithmetic_on_huge_numerics_is_fast() -> None:
    assert assert_fast(lambda: numericmath.sqrt(Decimal("1e131070"))) == Decimal("1e65535")
    assert assert_fast(lambda: decimals.divide(LARGEST, Decimal(2))) == Decimal("5e131070")
    assert assert_fast(lambda: math_functions.factorial(32_177)) == decimals.multiply(
        math_functions.factorial(32_176), Decimal(32_177)
    )
    almost_one = Decimal("0." + "9" * 2000)
    logarithm = assert_fast(lambda: numericmath.log(almost_one, Decimal(10)))
    assert isinstance(logarithm, Decimal) and logarithm.adjusted() == 2000
    assert assert_fast(lambda: numericmath.power(Decimal("7.5"), Decimal("2900.5"))) != 0
    assert assert_fast(lambda: numericmath.power(Decimal("0.5"), Decimal("9" * 2000))) == 0


def test_square_roots_are_rounded_half_up() -> None:
    assert decimals.square_root(Decimal(20), 0) == 4
    assert decimals.square_root(Decimal("20.25"), 1) == Decimal("4.5")
    # The root is just below 10^30 + 0.5, too close for guard digits alone to round it correctly.
    assert decimals.square_root(Decimal(10) ** 60 + Decimal(10) ** 30, 0) == Decimal(10) ** 30


@pytest.mark.slow
@pytest.mark.parametrize("digits", [160, 1000])
def test_high_precision_ln_and_exp_match_the_decimal_module(digits: int) -> None:
    rng, context = Random(digits), Context(prec=digits, Emin=-999_999, Emax=999_999)
    for _ in range(10):
        value = Decimal(rng.random()) * Decimal(10) ** rng.randrange(-9, 9)
        near_one = Decimal(1) + Decimal(rng.uniform(-1, 1)) * Decimal(10) ** -rng.randrange(1, digits)
        for argument in (value, near_one):
            assert _close(longmath.ln(argument, context), argument.ln(context), context)
        power = Decimal(rng.uniform(-5000, 5000))
        assert _close(longmath.exp(power, context), power.exp(context), context)


def _close(a: Decimal, b: Decimal, context: Context) -> bool:
    """Whether the numbers are equal, apart from a rounding error in their last digits."""
    return abs(context.subtract(a, b)) <= abs(b).scaleb(2 - context.prec, context)


@pytest.mark.slow
def test_oversized_string_and_array_results_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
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
def test_roman_numeral_formatting_of_a_huge_numeric_overflows_quickly(number: Decimal) -> None:
    """`to_char(number, 'RN')` must quickly return the overflow marker `###...` for a number that is too large for Roman
    numerals.

    It has to check the range first: converting such a number to an integer would block the event loop for two seconds.
    """
    assert assert_fast(lambda: number_to_char(number, "RN")) == "#" * 15


def test_gcd_and_lcm_of_huge_numerics_are_fast() -> None:
    least = Decimal("1e-16383")
    for other, divisor in ((LARGEST, LARGEST), (least, least), (Decimal("2.5"), Decimal("2.5"))):
        assert assert_fast(lambda other=other: decimals.greatest_common(LARGEST, other)) == divisor
        assert assert_fast(lambda other=other: decimals.least_common(LARGEST, other)) == LARGEST
    assert assert_fast(lambda: decimals.greatest_common(Decimal("0." + "9" * 2000), LARGEST)) == Decimal(
        "1e-2000"
    )


@pytest.mark.slow
def test_numeric_gcd_and_lcm_match_integer_arithmetic() -> None:
    rng = Random(1)
    for bits in [0, 1, 4, 30] * 50 + [30_000]:
        common, scale = rng.getrandbits(bits), rng.randrange(4)
        a, b = (common * rng.getrandbits(bits) * rng.choice((1, -1)) for _ in range(2))
        given = decimals.from_digits(a, scale), decimals.from_digits(b, 0)
        for ours, model in ((decimals.greatest_common, math.gcd), (decimals.least_common, math.lcm)):
            assert str(ours(*given)) == str(decimals.from_digits(model(a, b * 10**scale), scale))


def test_to_char_adds_an_ordinal_suffix_to_a_5000_digit_number() -> None:
    assert number_to_char(Decimal("1" * 5000), "FM" + "9" * 5000 + "th") == "1" * 5000 + "th"


def _naive(pattern: str, value: str) -> bool:
    """Evaluate LIKE by translating the pattern to a regular expression."""
    parts = {"%": ".*", "_": "."}
    return re.fullmatch("".join(parts.get(c) or re.escape(c) for c in pattern), value, re.DOTALL) is not None


@pytest.mark.slow
def test_like_and_ilike_agree_with_an_equivalent_regex() -> None:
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
def test_like_is_fast_on_patterns_that_would_cause_backtracking(pattern: str) -> None:
    value = "a" * 1_000_000
    assert assert_fast(lambda: like_matcher(pattern)(value)) is False
    assert assert_fast(lambda: ilike_matcher(pattern)(value)) is False
