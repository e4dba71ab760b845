"""How alike two texts are, as the extension pg_trgm measures it: the share of their words' trigrams that both have."""

from __future__ import annotations

import re
from array import array
from typing import Final

from txndb.sql.types.context import EvalContext
from txndb.sql.types.lettercase import lower
from txndb.sql.types.typedef import Row

_WORD: Final = re.compile(r"[^\W_]+")
_TEXT, _TEXTS, _REAL = 25, 1009, 700


def _trigrams(text: str) -> set[str]:
    padded = {f"  {word} " for word in _WORD.findall(lower(text))}
    return {word[at : at + 3] for word in padded for at in range(len(word) - 2)}


def _real(value: float) -> float:
    return array("f", (value,))[0]


def similarity(a: str, b: str) -> float:
    ones, others = _trigrams(a), _trigrams(b)
    return _real(len(ones & others) / (len(ones | others) or 1))


def is_similar(ctx: EvalContext, a: str, b: str) -> bool:
    """a % b."""
    return similarity(a, b) >= ctx.similarity_threshold


OPERATORS: Final[tuple[Row, ...]] = (
    ("<->", (_TEXT, _TEXT), _REAL, lambda a, b: _real(1 - similarity(a, b))),
)
FUNCTIONS: Final[tuple[Row, ...]] = (
    ("similarity", (_TEXT, _TEXT), _REAL, similarity),
    ("show_trgm", (_TEXT,), _TEXTS, lambda text: sorted(_trigrams(text))),
)
