"""Reads and writes the values of settings that are lists of names, such as `search_path`.

The rules are PostgreSQL's. A name in double quotes is taken as it is. Any other name ends at a comma or a space, and is
folded to lower case.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from txndb.sql.parse.tokens import fold, truncate_identifier
from txndb.sql.types.text.strings import quote_ident
from txndb.text.lexical import QUOTED_IDENTIFIER, SPACE

_NAME: Final = re.compile(rf'{QUOTED_IDENTIFIER}|(?!")(?>(?!{SPACE})[^,])++')
_LIST: Final = re.compile(rf"{SPACE}*+(?>(?:{_NAME.pattern}){SPACE}*+(?>,{SPACE}*+(?!\Z)|\Z))*+")


class ListedName(NamedTuple):
    """One entry of a list of names."""

    name: str
    written: str
    """The name without quotes, before it was folded."""


def is_name_list(text: str) -> bool:
    """Return whether a text has the syntax of a list of names. The empty list is one."""
    return _LIST.fullmatch(text) is not None


def split_names(text: str) -> list[ListedName]:
    """Return the entries of a text for which `is_name_list` holds."""
    return list(map(_listed_name, _NAME.findall(text)))


def _listed_name(entry: str) -> ListedName:
    if not entry.startswith('"'):
        return ListedName(fold(entry), truncate_identifier(entry))
    name = truncate_identifier(entry[1:-1].replace('""', '"'))
    return ListedName(name, name)


def setting_text(setting: str, values: Iterable[str]) -> str:
    """Return the text that `SET setting = values` stores. The values of `search_path` are names, and are quoted."""
    return ", ".join(map(quote_ident, values) if setting == "search_path" else values)


def cut_at_commas(text: str) -> list[str]:
    """Return the names in a `search_path` as earlier releases read it, which accepted any text."""
    return list(filter(None, (part.strip().strip('"') for part in text.split(","))))
