"""The operators of aclitem, whose values are texts of the form grantee=privileges/grantor."""

from __future__ import annotations

import re
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, Operator
from txndb.sql.types.core import ACLITEM, BOOL, array_of
from txndb.text.deferred_pattern import DeferredPattern

_NAME: Final = r'("(?:[^"]|"")*"|[^="/]*)'
_ITEM: Final = DeferredPattern(rf"{_NAME}=((?:[arwdDxtXUCTcm]\*?)*)/{_NAME}")


def split_item(item: Datum) -> tuple[str, list[str], str]:
    """Return the grantee, the privileges and the grantor. A privilege is a letter, with * for the grant option."""
    found = _ITEM.fullmatch(str(item))
    if found is None:
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type aclitem: "{item}"'
        )
    grantee, grantor = (
        name[1:-1].replace('""', '"') if name[:1] == '"' else name for name in found.group(1, 3)
    )
    return grantee, re.findall(r"\w\*?", found[2]), grantor


def _grants(item: Datum) -> tuple[tuple[str, str], set[str]]:
    grantee, privileges, grantor = split_item(item)
    return (grantee, grantor), {*privileges, *(one[0] for one in privileges)}


def _contains(items: list[Datum], item: str) -> bool:
    roles, wanted = _grants(item)
    return any(known == roles and wanted <= held for known, held in map(_grants, items))


BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("=", (ACLITEM, ACLITEM), BOOL, lambda a, b: _grants(a) == _grants(b)),
    Operator("@>", (array_of(ACLITEM), ACLITEM), BOOL, _contains),
    Function("aclcontains", (array_of(ACLITEM), ACLITEM), BOOL, _contains),
)
