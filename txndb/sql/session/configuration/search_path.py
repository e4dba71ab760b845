"""Turns the setting `search_path` into the names of the schemas that a session searches.

The setting is a list of identifiers, so an unquoted name is folded to lower case. Earlier releases cut the text at its
commas and folded nothing. If no schema has an entry's name, that reading is still used, with a warning:

| Entry | Fallback |
|---|---|
| `Acme` | the schema "Acme" |
| `"a, b"`, which `SET search_path = 'a, b'` stores | the schemas "a" and "b" |

The result can therefore depend on the catalog, and `follow` is called with each statement's catalog before any name is
looked up in it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from txndb.sql.catalog.name_lists import cut_at_commas, is_name_list, split_names
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.parse.tokens import fold
from txndb.sql.types.text.strings import quote_ident

_USER: Final = "$user"
_BUILT_IN: Final = frozenset((_USER, "pg_temp", "pg_catalog", "information_schema"))
"""These names always have a meaning, although the catalog stores no such schemas."""


class PathEntry(NamedTuple):
    """A schema's name, and the names to search instead if there is no such schema."""

    name: str
    fallback: tuple[str, ...]


def _entries_of(setting: str) -> list[PathEntry]:
    if is_name_list(setting):
        names = [(name, written) for name, written in split_names(setting) if name]
    else:
        names = [(name if f'"{name}"' in setting else fold(name), name) for name in cut_at_commas(setting)]
    entries = []
    for name, written in names:
        fallback = tuple(cut_at_commas(written)) if "," in written or '"' in written else (written,)
        entries.append(PathEntry(name, () if fallback == (name,) or name in _BUILT_IN else fallback))
    return entries


class SearchPath:
    """Keeps `SessionInfo.search_path` up to date."""

    def __init__(self, functions: CatalogContext, warn: Callable[[str], None]) -> None:
        self._functions = functions
        self._warn = warn
        self._setting = ""
        self._is_malformed = False
        self._entries: list[PathEntry] = []
        self._warnings: set[str] = set()
        self.ambiguous: tuple[PathEntry, ...] = ()
        """The entries that have a fallback or come from a malformed list. If there are none, `follow` has no effect."""

    def assign(self, setting: str) -> None:
        """Take on a value of the setting. The next `refresh` or `follow` applies it."""
        if setting != self._setting:
            self._setting = setting
            self._is_malformed = not is_name_list(setting)
            self._entries = _entries_of(setting)
            self.ambiguous = tuple([entry for entry in self._entries if entry.fallback or self._is_malformed])

    def refresh(self) -> None:
        """Compute the path after the setting or the current user has changed, with the last statement's catalog."""
        self._apply(self._falling_back(self._functions.catalog.tracking(None)) if self.ambiguous else [])

    def follow(self, catalog: Catalog) -> None:
        """Compute the path for a statement that uses `catalog`, and warn once about each departure from the rules."""
        falling_back = self._falling_back(catalog)
        self._apply(falling_back)
        if self._is_malformed:
            self._warn_once(
                f"search_path is not a valid list of names, and is cut at its commas: {self._setting}"
            )
        for name, fallback in falling_back:
            names = ", ".join(map(quote_ident, fallback))
            self._warn_once(
                f'schema "{name}" does not exist, so search_path uses {names}; write that instead'
            )

    def _warn_once(self, message: str) -> None:
        if message not in self._warnings:
            self._warnings.add(message)
            self._warn(message)

    def _falling_back(self, catalog: Catalog) -> list[PathEntry]:
        info = self._functions.info

        def exists(name: str) -> bool:
            return name in _BUILT_IN or catalog.schema(name, info.database_id) is not None

        return [
            entry for entry in self.ambiguous if not exists(entry.name) and any(map(exists, entry.fallback))
        ]

    def _apply(self, falling_back: list[PathEntry]) -> None:
        info = self._functions.info
        names: list[str] = []
        for entry in self._entries:
            names += entry.fallback if entry in falling_back else (entry.name,)
        info.search_along(tuple([info.user if name == _USER else name for name in names]))
