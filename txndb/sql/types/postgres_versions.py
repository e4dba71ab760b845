"""The versions of PostgreSQL as which a database can compute the values that it stores.

Statements always have the results of PostgreSQL 18. Indexes, generated columns and partitions hold earlier results, so
a database keeps the version with which it was created.
"""

from __future__ import annotations

from typing import Final

import msgspec


class PostgresVersion(msgspec.Struct, frozen=True):
    """The rules that stored values depend on. Each flag's docstring says what holds if it is set.

    The last two flags follow the database's STEMMER_VERSION and UNACCENT_VERSION, and the others its FUNCTION_VERSION.
    """

    major: int
    prefers_built_in_names: bool = False
    """A built-in function, type or collation that txndb 0.16 added follows the search path. Otherwise a user's
    object of the same name takes precedence.
    """
    keeps_digits_of_powers: bool = False
    """A `numeric` raised to an integer has 16 significant digits instead of 16 decimal places, so `10.0 ^ -18` is
    not zero.
    """
    negates_interval_quarters: bool = False
    """The quarter of a negative interval is negative."""
    has_infinite_intervals: bool = False
    """Arithmetic on infinite timestamps and factors gives infinite intervals, instead of raising 22008."""
    prefers_session_zone_abbreviations: bool = False
    """An abbreviation that the session's time zone uses, such as `CST` in `Asia/Shanghai`, means that zone."""
    reads_zone_names_in_json_paths: bool = False
    """JSON path methods such as `.datetime()` read times that end in `Z` or another zone abbreviation."""
    has_shortest_headline_covers: bool = False
    """`ts_headline` starts from the shortest passage that matches, instead of the first word of the query in the
    text.
    """
    has_strict_datetime_input: bool = False
    """`ago` may only end an interval, and `infinity` may not be combined with a time or a zone."""
    has_revised_stems: bool = False
    """Text search has PostgreSQL 18's stems."""
    has_revised_unaccent: bool = False
    """`unaccent` also replaces superscript and mathematical letters, and turns `1½` into `1 1/2`."""


POSTGRES_15: Final = PostgresVersion(major=15)
POSTGRES_18: Final = PostgresVersion(
    major=18, **{field.name: True for field in msgspec.structs.fields(PostgresVersion) if field.type is bool}
)
BY_MAJOR: Final = {version.major: version for version in (POSTGRES_15, POSTGRES_18)}


class DatabaseVersions(msgspec.Struct, frozen=True):
    """The major versions of PostgreSQL as which a database computes the values that it stores."""

    function_version: int = POSTGRES_15.major
    """It selects how definitions read input and names, and the results of old ones (`binder.scalar.revisions`)."""
    stemmer_version: int = POSTGRES_15.major
    """It selects the stems of text search."""
    unaccent_version: int = POSTGRES_15.major
    """It selects the rules of the extension unaccent."""

    def __str__(self) -> str:
        options = f"FUNCTION_VERSION {self.function_version} STEMMER_VERSION {self.stemmer_version}"
        if self.unaccent_version == self.stemmer_version:
            return options
        return f"{options} UNACCENT_VERSION {self.unaccent_version}"


NEWEST_VERSIONS: Final = DatabaseVersions(POSTGRES_18.major, POSTGRES_18.major, POSTGRES_18.major)
"""The versions of a new database."""
