"""The versions of PostgreSQL that a session can behave as. The setting `txndb.compatibility` selects one at login."""

from __future__ import annotations

from typing import Final

import msgspec

COMPATIBILITY: Final = "txndb.compatibility"


class PostgresVersion(msgspec.Struct, frozen=True):
    """The behavior of one compatibility mode.

    Each difference between the modes is a flag, whose docstring says what holds if it is set. The manual's table of
    the modes is generated from these docstrings.
    """

    major: int
    """It selects among catalog entries that state their own versions. Behavior depends on the flags instead."""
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
    has_system_user: bool = False
    """`system_user` is the authentication method and identity, instead of the role's name."""
    restrict_has_own_sqlstate: bool = False
    """A violated RESTRICT of a foreign key raises 23001, instead of 23503."""
    has_strict_copy_end_marker: bool = False
    r"""In COPY, `\.` is data in the CSV format, and must be alone on its line in the text format."""
    lo_open_checks_read_only: bool = False
    """A read-only transaction cannot open a large object for writing. Otherwise only the write fails."""
    vacuum_includes_children: bool = False
    """VACUUM and ANALYZE include a table's inheritance children, unless ONLY is given."""
    has_revised_stems: bool = False
    """A new database has PostgreSQL 18's stems in text search."""
    has_revised_unaccent: bool = False
    """In a new database, `unaccent` also replaces superscript and mathematical letters, and turns `1½` into `1 1/2`."""
    keeps_custom_settings: bool = False
    """A custom setting that the session has set or reset reads as the empty string afterwards, instead of being
    unknown.
    """
    triggers_keep_queuing_role: bool = False
    """An AFTER trigger, even a deferred one, runs as the role that made the change, instead of the role that is
    active when it fires.
    """
    renames_taken_cursors: bool = False
    """If the name of a bound PL/pgSQL cursor is taken, OPEN generates another, instead of raising 42P03."""
    has_virtual_columns: bool = False
    """A new generated column without STORED is virtual. Otherwise it is stored, with a warning. Sessions of both
    modes can read both kinds.
    """
    refuses_session_dependent_definitions: bool = False
    """A new index, generated column or partition key that uses `current_user` or the like is refused with 42P17,
    instead of getting a warning.
    """
    names_not_null_constraints: bool = False
    """NOT NULL constraints have rows in `pg_constraint`, and are inherited like checks. Otherwise a name that is
    taken gives way to the default one, and DROP CONSTRAINT IF EXISTS skips them.
    """
    children_match_generation: bool = False
    """A column of a partition or inheritance child may be generated only if its parent's is."""
    partitions_share_identity: bool = False
    """A new partition shares its parent's identity columns, and cannot have its own."""
    validates_attached_keys: bool = False
    """A partition's NOT VALID foreign key is validated to match its parent's, instead of being duplicated."""
    has_built_in_templates: bool = False
    """`pg_database` lists `template0` and `template1`, and an empty template is copied like any other."""
    createrole_needs_admin: bool = False
    """CREATEROLE manages only roles on which it holds ADMIN, as it does on those that it creates, and passes on only
    its own attributes.
    """
    tracks_membership_grantors: bool = False
    """Each grantor's grant of a role is separate, and depends on that grantor's ADMIN option."""
    fixes_inherit_at_grant: bool = False
    """ALTER ROLE … INHERIT or NOINHERIT applies only to later grants."""
    has_maintain_privilege: bool = False
    """GRANT ALL includes MAINTAIN, and ACLs show it."""
    lock_privilege_covers_weaker_modes: bool = False
    """A privilege that allows one mode of LOCK TABLE also allows the weaker ones."""
    migrations_exclude_writers: bool = False
    """A transaction that has altered a table shuts out its writers before it locks any row, instead of only before it
    scans that table."""
    row_waits_are_quiet: bool = False
    """A wait for a row between two transactions below SERIALIZABLE gets its notice after five seconds instead of one,
    unless one of them has run DDL or the waiter has a `lock_timeout`."""
    has_catalog_of_18: bool = False
    """The system catalog has the columns, value formats, predefined roles, collations and extension versions of
    PostgreSQL 18, so dumps need pg_dump 18.
    """


FLAGS: Final = tuple(field.name for field in msgspec.structs.fields(PostgresVersion) if field.type is bool)
POSTGRES_15: Final = PostgresVersion(major=15)
POSTGRES_18: Final = PostgresVersion(major=18, **dict.fromkeys(FLAGS, True))
POSTGRES_VERSIONS: Final = {"postgres15": POSTGRES_15, "postgres18": POSTGRES_18}
"""The versions, by their value of the setting."""
BY_MAJOR: Final = {version.major: version for version in POSTGRES_VERSIONS.values()}


class DatabaseVersions(msgspec.Struct, frozen=True):
    """The major versions of PostgreSQL as which a database computes the values that it stores, in every session."""

    function_version: int = POSTGRES_15.major
    """It selects the results of built-in functions in stored definitions (`binder.scalar.revisions`)."""
    stemmer_version: int = POSTGRES_15.major
    """It selects the stems of text search."""
    unaccent_version: int = POSTGRES_15.major
    """It selects the rules of the extension unaccent."""

    def __str__(self) -> str:
        options = f"FUNCTION_VERSION {self.function_version} STEMMER_VERSION {self.stemmer_version}"
        if self.unaccent_version == self.stemmer_version:
            return options
        return f"{options} UNACCENT_VERSION {self.unaccent_version}"
