"""Turns the setting `search_path` into the names of the schemas that a session searches.

An unquoted name is folded to lower case. If no schema has the folded name but one has the name as written, that schema
is searched instead, with a warning. So the result can depend on the catalog, and `follow` is called with each
statement's catalog before any name is looked up in it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.sql.catalog.name_lists import ListedName, split_names
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.types.text.strings import quote_ident

_USER: Final = "$user"
_BUILT_IN: Final = frozenset((_USER, "pg_temp", "pg_catalog", "information_schema"))
"""These names always have a meaning, although the catalog stores no such schemas."""


class SearchPath:
    """Keeps `SessionInfo.search_path` up to date."""

    def __init__(self, functions: CatalogContext, warn: Callable[[str], None]) -> None:
        self._functions = functions
        self._warn = warn
        self._setting = ""
        self._entries: list[ListedName] = []
        self._warned: set[str] = set()
        self.folded: tuple[ListedName, ...] = ()
        """The entries whose names were changed by folding. If there are none, `follow` has no effect."""

    def assign(self, setting: str) -> None:
        """Take on a value of the setting. The next `refresh` or `follow` applies it."""
        if setting != self._setting:
            self._setting = setting
            self._entries = [entry for entry in split_names(setting) if entry.name]
            self.folded = tuple(
                [
                    entry
                    for entry in self._entries
                    if entry.name != entry.written and entry.name not in _BUILT_IN
                ]
            )

    def refresh(self) -> None:
        """Compute the path after the setting or the current user has changed, with the last statement's catalog."""
        self._apply(self._found_as_written(self._functions.catalog.tracking(None)) if self.folded else [])

    def follow(self, catalog: Catalog) -> None:
        """Compute the path for a statement that uses `catalog`, and warn once about each name that is not folded."""
        as_written = self._found_as_written(catalog)
        self._apply(as_written)
        for name, written in as_written:
            if written not in self._warned:
                self._warned.add(written)
                self._warn(
                    f'schema "{name}" does not exist, so search_path uses schema "{written}"; '
                    f"write the name in double quotes, as {quote_ident(written)}"
                )

    def _found_as_written(self, catalog: Catalog) -> list[ListedName]:
        database_id = self._functions.info.database_id
        return [
            entry
            for entry in self.folded
            if catalog.schema(entry.name, database_id) is None
            and catalog.schema(entry.written, database_id) is not None
        ]

    def _apply(self, as_written: list[ListedName]) -> None:
        info = self._functions.info
        names = [entry.written if entry in as_written else entry.name for entry in self._entries]
        info.search_along(tuple([info.user if name == _USER else name for name in names]))
