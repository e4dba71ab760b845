"""Reads and writes the values of settings that are lists of names, such as `search_path`.

The rules are PostgreSQL's. A name in double quotes is taken as it is. Any other name ends at a comma or a space, and is
folded to lower case.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

from txndb.sql.parse.tokens import fold, truncate_identifier
from txndb.sql.types.text.strings import quote_ident
from txndb.text.lexical import QUOTED_IDENTIFIER, SPACE

_NAME: Final = re.compile(rf'{QUOTED_IDENTIFIER}|(?!")(?>(?!{SPACE})[^,])++')
_LIST: Final = re.compile(rf"{SPACE}*+(?>(?:{_NAME.pattern}){SPACE}*+(?>,{SPACE}*+(?!\Z)|\Z))*+")


def is_name_list(text: str) -> bool:
    """Return whether a text has the syntax of a list of names. The empty list is one."""
    return _LIST.fullmatch(text) is not None


def split_names(text: str, of_unquoted: Callable[[str], str] = fold) -> list[str]:
    """Return the entries of a text for which `is_name_list` holds."""
    return [
        truncate_identifier(entry[1:-1].replace('""', '"')) if entry.startswith('"') else of_unquoted(entry)
        for entry in _NAME.findall(text)
    ]


def setting_text(setting: str, values: Iterable[str]) -> str:
    """Return the text that `SET setting = values` stores. The values of `search_path` are names, and are quoted."""
    return ", ".join(map(quote_ident, values) if setting == "search_path" else values)
