"""Refuses the conversions whose results would depend on `lc_monetary`, `lc_numeric` or `lc_time`.

txndb formats and reads values as the C locale does. Under another locale that would give other amounts than the client
means: `12,50` is twelve and a half in German.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.sql.binder.scope import BindContext
from txndb.sql.plan.expr import Call, Const
from txndb.sql.types.context import Locales
from txndb.sql.types.core import MONEY, NUMERIC, TEXT

_WITH_TEMPLATES: Final = ("to_char", "to_number", "to_date", "to_timestamp")
_LITERAL_TEXT: Final = re.compile(r'\\"|"(?>[^"\\]++|\\.)*+"?', re.DOTALL)
_NUMBER_FIELDS: Final = re.compile("SG|PL|[DGL]")
_TRANSLATED: Final = re.compile("TM|tm")


def with_checked_locale(st: BindContext, call: Call) -> Call:
    """Make a call fail if it prints money, or has a template, that needs a locale which the session has set."""
    locales = st.context.styles.locales
    if not any(locales):
        return call
    if call.type.oid == TEXT.oid and any(MONEY.oid in (arg.type.oid, arg.type.element) for arg in call.args):
        locales.check_money()
    if call.name not in _WITH_TEMPLATES or len(call.args) < 2:
        return call
    value, template = call.args
    is_number = call.type.oid == NUMERIC.oid or value.type.category == "N"
    check = partial(_check_number_template if is_number else _check_time_template, locales)
    if isinstance(template, Const):
        check(template.value or "")
        return call
    return replace(call, args=(value, Call(TEXT, "checked_template", (template,), check)))


def _check_number_template(locales: Locales, template: str) -> str:
    fields = _NUMBER_FIELDS.findall(_LITERAL_TEXT.sub(" ", template).upper())
    if "D" in fields or "G" in fields:
        locales.check_separators()
    if "L" in fields:
        locales.check_currency_symbol()
    return template


def _check_time_template(locales: Locales, template: str) -> str:
    if _TRANSLATED.search(_LITERAL_TEXT.sub(" ", template)):
        locales.check_names_of_days_and_months()
    return template
