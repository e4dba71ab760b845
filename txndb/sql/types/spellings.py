"""Rewrites rare spellings that PostgreSQL accepts, such as the float `0x1p3`, into usual ones.

COPY's ON ERROR and SQL/JSON skip invalid input silently, so no valid input may be reported as invalid. A type tries the
rewritten text only after its parser has failed. It does not where `Semantics.keeps_older_input` holds.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import cache
from itertools import islice
from typing import Final, TypeVar

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.context import EvalContext
from txndb.sql.types.whitespace import BLANKS
from txndb.sql.types.zones import find_zone, named_zones
from txndb.text.deferred_pattern import DeferredPattern

T = TypeVar("T")
RESPELLED_CHARACTERS_MAX: Final = 512
_HEXADECIMAL_FLOAT: Final = DeferredPattern(
    r"[+-]?0x(?:[0-9a-f]++\.?[0-9a-f]*+|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?"
)
_RUN: Final = re.compile(r"\s++|0++|.", re.ASCII)
_RUN_CHARACTERS_MAX: Final = 8
"""Blanks or zeros in a row count as padding beyond this length."""
_KEYWORD_CHARACTERS_MAX: Final = 10
"""PostgreSQL compares only so many characters of a unit's name."""


def respelled(
    text: str, ctx: EvalContext, respell: Callable[[str], str], parse: Callable[[str, EvalContext], T]
) -> str:
    """Return the usual spelling of a text that its parser has rejected, or else the text itself.

    Raise 54000 for a rare spelling that is padded beyond the limit, if it is valid with less padding.
    """
    if len(text) <= RESPELLED_CHARACTERS_MAX:
        return text if ctx.semantics.keeps_older_input else respell(text)
    runs = islice(_RUN.finditer(text), RESPELLED_CHARACTERS_MAX + 1)
    unpadded = "".join(text[run.start() : min(run.end(), run.start() + _RUN_CHARACTERS_MAX)] for run in runs)
    if len(unpadded) > RESPELLED_CHARACTERS_MAX or ctx.semantics.is_stored:
        return text
    if (usual := respell(unpadded)) == unpadded:
        return text
    try:
        parse(usual, ctx)
    except SqlError:
        return text
    shown = " ".join(unpadded.split())
    message = f'a value that is spelled like "{shown}" can have at most {RESPELLED_CHARACTERS_MAX} characters'
    raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, message)


def with_rare_spellings(
    parse: Callable[[str, EvalContext], T], respell: Callable[[str], str]
) -> Callable[[str, EvalContext], T]:
    """Return a parser that also accepts the texts which `respell` turns into valid ones."""

    def parse_any(text: str, ctx: EvalContext) -> T:
        try:
            return parse(text, ctx)
        except SqlError:
            if (usual := respelled(text, ctx, respell, parse)) != text:
                with suppress(SqlError):  # The first error quotes the text as it was written.
                    return parse(usual, ctx)
            raise

    return parse_any


def usual_float(text: str) -> str:
    """Rewrite `0x1.8p3` and `nan(1)`. A number that is out of range stays as it is."""
    word = text.strip(BLANKS).lower()
    if _HEXADECIMAL_FLOAT.fullmatch(word):
        with suppress(OverflowError):
            value = float.fromhex(word)
            if value or not word.partition("p")[0].strip("+-0x."):
                return str(Decimal(value))
    return "nan" if re.fullmatch(r"[+-]?nan\(\w*\)", word, re.ASCII) else text


def usual_tid(text: str) -> str:
    """Rewrite `(-1,2)`, which comes from clients that hold the block number in a signed integer."""
    signed = re.search(r"\(\s*+(-[0-9]{1,10}),", text, re.ASCII)
    if signed is None or int(signed[1]) < -(2**31):
        return text
    return f"{text[: signed.start(1)]}{int(signed[1]) % 2**32}{text[signed.end(1) :]}"


def usual_oid(text: str) -> str:
    """Rewrite `0x10`."""
    return str(int(text, 16)) if re.fullmatch(r"\s*[+-]?0[xX][0-9a-fA-F]+\s*", text, re.ASCII) else text


def usual_address(text: str) -> str:
    """Complete the IPv4 address in `::1.2.3`."""
    return re.sub(
        r":[0-9]+(?:\.[0-9]+){1,2}(?=/|\Z)", lambda match: match[0] + ".0" * (3 - match[0].count(".")), text
    )


def usual_array(text: str) -> str:
    """Rewrite an array of equal empty arrays, such as `{{},{}}`."""
    body = re.sub(r"\s", "", text, flags=re.ASCII)
    while match := re.fullmatch(r"\{(\{[{},]*?\})(?:,\1)*\}", body):
        body = match[1]
    return body if body == "{}" else text


def usual_tsvector(text: str) -> str:
    """Drop the default weight before another one, as in `a:1dc`."""
    return re.sub(r"(?<=[:,])([0-9]+)[dD]+(?=[a-dA-D*](?:[\s,]|\Z))", r"\1", text)


def _usual_time_of_interval(match: re.Match[str]) -> str:
    hours, minutes, seconds = (int(part or 0) for part in match.groups())
    if seconds == 60 and minutes < 60:
        hours, minutes = divmod(hours * 60 + minutes + 1, 60)
        seconds = 0
    return f"{hours}:{minutes}" + ("" if match[3] is None else f":{seconds}")


def usual_interval(text: str) -> str:
    """Rewrite `P1e2D`, `(1 day; 2 hours)`, `1:`, `0:00:60`, `24:00 hours` and the like."""
    if text.startswith("P"):
        plain = re.sub(
            r"(?<![0-9])[0-9]++\.?[0-9]*+[eE][+-]?[0-9]{1,2}(?![0-9])",
            lambda match: f"{Decimal(match[0]):f}",
            text,
        )
        return "PT0S" if text == "PT" else plain
    text = re.sub(r"[!-*;-?\[-^`{-~]", " ", text)
    text = re.sub(r"[A-Za-z]+", lambda match: match[0][:_KEYWORD_CHARACTERS_MAX], text)
    text = re.sub(r"(?<=[0-9])-(?=\s|\Z)", "-0", text)
    text = re.sub(r"(?<![0-9])([0-9]++):([0-9]*)(?::([0-9]*))?", _usual_time_of_interval, text)
    return re.sub(r"(?i)(:[0-9.]+)\s*(?:h|(?:hour|hr|minute|min|second|sec)s?)\b", r"\1", text)


@cache
def _zone_names() -> dict[str, str]:
    return {zone.key.lower(): zone.key for zone in named_zones()}


def _summer_offset(match: re.Match[str]) -> str:
    """Rewrite a zone that DST follows as an offset, which is one hour further east."""
    zone = find_zone(match[1])
    if zone is None or zone.fixed is None:
        return match[0]
    east = 3600 + (
        zone.fixed if match[1].isalpha() else -zone.fixed
    )  # A number in a zone's name counts west.
    return f"{'-' if east < 0 else '+'}{abs(east) // 3600}:{abs(east) // 60 % 60}"


def usual_moment(text: str) -> str:
    """Rewrite `julian 2451545`, `- infinity`, `T 1000`, `MET DST`, `antarctica/mcmurdo`, `A3` and `GMT+1:5`."""
    text = re.sub(r"(?i)\b(j)(?:d|ulian)?\s*(?=[0-9])", r"\1", text)
    text = re.sub(r"(?i)(\bt|[+-])\s+(?=[0-9]|infinity)", r"\1", text)
    text = re.sub(r"(?i)((?<![a-z])[a-z]++|[+-][0-9:]++)\s+dst\b", _summer_offset, text)
    text = re.sub(
        r"(?<![A-Za-z])[A-Za-z]++[/-][A-Za-z][\w/+-]*",
        lambda match: _zone_names().get(match[0].lower(), match[0]),
        text,
    )
    return re.sub(
        r"(?i)(?<=\s)(?![dhjmsty][0-9])[a-z]+([+-]?[0-9]{1,2})(?::([0-9]{1,2}))?\s*\Z",
        lambda match: f"UTC{match[1]}:{match[2] or '':0>2}",
        text,
    )


def usual_time(text: str) -> str:
    """Rewrite like `usual_moment`, and also a date such as `Feb-10-1997`, which would be taken for a zone."""
    return usual_moment(re.sub(r"\A\s*([A-Za-z]+)([-/.])([0-9]+)(?=\2[0-9])", r"\3\2\1", text))
