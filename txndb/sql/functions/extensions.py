"""The available extensions, with their functions and operators."""

from __future__ import annotations

import hmac
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.releases.versions import Since
from txndb.sql.functions import (
    amcheck,
    cubes,
    earthdistance,
    embeddings,
    fuzzystrmatch,
    hstore,
    ltree,
    passwords,
    pg_cron,
    tablefunc,
    trigrams,
    unaccent,
    uuids,
)
from txndb.sql.functions.bytea import digest
from txndb.sql.functions.ciphers.members import cipher_functions
from txndb.sql.functions.definition import Builtin, Function, Implementation, Operator, SetFunction
from txndb.sql.functions.string import as_rows
from txndb.sql.large_values import PART_BYTES, Progress, check_length, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, BYTEA, CITEXT, INT4, TEXT, TEXT_ARRAY
from txndb.sql.types.text import patterns, regexes, regexfns, strings
from txndb.sql.types.text.lettercase import lower, upper

_HASHES: Final = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
_COMPARISONS_AT_ONCE: Final = 1024 * 1024
_RANDOM_BYTES_MAX: Final = 1024


def _with_flag_i(fn: Implementation, flags_at: int = 2) -> Implementation:
    return lambda *args: fn(*args[:flags_at], "i" + "".join(args[flags_at:]))


def _split(value: str, separator: str) -> list[str]:
    if not separator or len(separator) > len(value):
        return [value]
    check_length(separator, regexes.PATTERN_CHARACTERS_MAX, "citext to search for")
    pattern = re.compile(re.escape(separator), re.IGNORECASE)
    window = _COMPARISONS_AT_ONCE // len(separator)
    parts = []
    progress = Progress()
    start = at = 0
    while at < len(value):
        if match := pattern.search(value, at, at + window + len(separator)):
            progress.add(PART_BYTES + match.end() - start)
            pause((match.end() - at) * len(separator) // 512)
            parts.append(value[start : match.start()])
            start = at = match.end()
        else:
            pause(min(window, len(value) - at) * len(separator) // 512)
            at += window
    return [*parts, value[start:]]


def _split_part(value: str, separator: str, number: int) -> str | None:
    parts = _split(value, separator)
    return parts[number - 1] if 1 <= number <= len(parts) else None


def _translate(value: str, old: str, new: str) -> str:
    return strings.translate(strings.translate(value, lower(old), new), upper(old), new)


def _citext() -> Iterator[Builtin]:
    for right in (CITEXT, TEXT):
        yield Operator("~~", (CITEXT, right), BOOL, patterns.ilike)
        yield Operator("!~~", (CITEXT, right), BOOL, patterns.not_ilike)
        yield Operator("~", (CITEXT, right), BOOL, regexes.regex_imatch)
        yield Operator("!~", (CITEXT, right), BOOL, regexes.regex_no_imatch)
    yield Function("strpos", (CITEXT, CITEXT), INT4, lambda a, b: strings.strpos(lower(a), lower(b)))
    yield Function("replace", (CITEXT,) * 3, TEXT, lambda a, old, new: strings.join(new, _split(a, old)))
    yield Function("split_part", (CITEXT, CITEXT, INT4), TEXT, _split_part)
    args = (CITEXT, CITEXT, TEXT)
    split = _with_flag_i(regexfns.regexp_split_to_array)
    yield Function("translate", args, TEXT, _translate)
    yield Function("regexp_match", args, TEXT_ARRAY, _with_flag_i(regexfns.regexp_match), optional=1)
    yield Function(
        "regexp_replace", (*args, TEXT), TEXT, _with_flag_i(regexfns.regexp_replace, 3), optional=1
    )
    yield Function("regexp_split_to_array", args, TEXT_ARRAY, split, optional=1)
    yield SetFunction("regexp_split_to_table", args, TEXT, as_rows(split), optional=1)
    matches = as_rows(_with_flag_i(regexfns.regexp_matches))
    yield SetFunction("regexp_matches", args, TEXT_ARRAY, matches, optional=1)


def _algorithm(name: str) -> str:
    if name.lower() not in _HASHES:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'Cannot use "{name}": No such hash algorithm')
    return name.lower()


def _hmac(data: bytes, key: bytes, name: str) -> bytes:
    return hmac.digest(key, data, _algorithm(name))


def _random_bytes(ctx: EvalContext, count: int) -> bytes:
    if not 1 <= count <= _RANDOM_BYTES_MAX:
        raise sql_error(SqlState.EXTERNAL_ROUTINE_INVOCATION_EXCEPTION, "Length not in range")
    return ctx.random.next_bytes(count)


def _pgcrypto() -> Iterator[Builtin]:
    yield Function("digest", (BYTEA, TEXT), BYTEA, lambda data, name: digest(_algorithm(name), data))
    yield Function("digest", (TEXT, TEXT), BYTEA, lambda text, name: digest(_algorithm(name), text.encode()))
    yield Function("hmac", (BYTEA, BYTEA, TEXT), BYTEA, _hmac)
    yield Function(
        "hmac", (TEXT,) * 3, BYTEA, lambda text, key, name: _hmac(text.encode(), key.encode(), name)
    )
    yield Function("gen_random_bytes", (INT4,), BYTEA, _random_bytes, needs="rand")
    yield Function("crypt", (TEXT, TEXT), TEXT, passwords.crypt, is_slow=True)
    yield Function("gen_salt", (TEXT, INT4), TEXT, passwords.make_salt, optional=1, needs="rand")
    yield from cipher_functions()


@dataclass(frozen=True)
class Extension:
    """An extension that CREATE EXTENSION can install.

    Its members (functions, operators and aggregates) are built into txndb, and work even if it is not installed.
    """

    name: str
    id: int
    """The extension's fixed object id.

    A view, default or other stored definition that uses the extension records a dependency on this id, whether or not
    the extension is installed.
    """
    versions: tuple[str, ...]
    """The versions that PostgreSQL can install. The last is the default. In txndb, all provide the same functions."""
    comment: str
    members: Callable[[], Iterable[Builtin]] = tuple
    trusted: bool = True
    """Whether a role that is no superuser may install it."""
    is_always_listed: bool = True
    """Whether the system catalog lists the extension's functions and other objects in every database.

    If false, they appear only in a database that has installed the extension or has an object that uses it.
    """
    requires: tuple[str, ...] = ()
    """The extensions that must be installed first."""
    domains: tuple[str, ...] = ()
    """The CREATE DOMAIN statements of its domains, which are stored like those of users. `{}` stands for the schema."""
    is_relocatable: bool = True
    """Whether it may be in another schema than pg_catalog."""
    dumped_relations: tuple[str, ...] = ()
    """The names of the stored members whose contents pg_dump includes."""
    cluster_version: int = 0
    """The first cluster version at which every node has it."""
    has_script: bool = False
    """Whether a script in `txndb/sql/ddl/objects`, which has its name, creates members that are stored."""
    runs_jobs: bool = False
    """Whether its tables list jobs for the nodes to run. Only one database may then have it, and logical replication
    leaves the tables out (rule J15).
    """


PLPGSQL: Final = Extension("plpgsql", 13563, ("1.0",), "PL/pgSQL procedural language", is_relocatable=False)
STATEMENTS: Final = Extension(
    "pg_stat_statements",
    13569,
    ("1.4", "1.5", "1.6", "1.7", "1.8", "1.9", "1.10", "1.11", "1.12"),
    "track planning and execution statistics of all SQL statements executed",
    trusted=False,
)
_added: Final = partial(Extension, is_always_listed=False)
CRON: Final = _added(
    "pg_cron",
    13580,
    ("1.6",),
    "Job scheduler for PostgreSQL",
    pg_cron.members,
    trusted=False,
    is_relocatable=False,
    dumped_relations=("job", "jobid_seq", "job_run_details", "runid_seq"),
    has_script=True,
    runs_jobs=True,
)
_AVAILABLE: Final = (
    PLPGSQL,
    STATEMENTS,
    CRON,
    Extension("pgcrypto", 13564, ("1.3", "1.4"), "cryptographic functions", _pgcrypto),
    Extension(
        "uuid-ossp", 13565, ("1.1",), "generate universally unique identifiers (UUIDs)", uuids.ossp_members
    ),
    Extension(
        "citext",
        13566,
        ("1.4", "1.5", "1.6", "1.7", "1.8"),
        "data type for case-insensitive character strings",
        _citext,
    ),
    Extension(
        "pg_trgm",
        13567,
        ("1.3", "1.4", "1.5", "1.6"),
        "text similarity measurement and index searching based on trigrams",
        trigrams.members,
    ),
    Extension(
        "btree_gist",
        13568,
        ("1.2", "1.3", "1.4", "1.5", "1.6", "1.7", "1.8"),
        "support for indexing common datatypes in GiST",
    ),
    _added("btree_gin", 13570, ("1.0", "1.1", "1.2", "1.3"), "support for indexing common datatypes in GIN"),
    _added(
        "hstore",
        13571,
        ("1.4", "1.5", "1.6", "1.7", "1.8"),
        "data type for storing sets of (key, value) pairs",
        hstore.members,
    ),
    _added(
        "ltree",
        13574,
        ("1.1", "1.2", "1.3"),
        "data type for hierarchical tree-like structures",
        ltree.members,
    ),
    _added(
        "cube",
        13576,
        ("1.2", "1.3", "1.4", "1.5"),
        "data type for multidimensional cubes",
        cubes.members,
    ),
    _added(
        "earthdistance",
        13577,
        ("1.1", "1.2"),
        "calculate great-circle distances on the surface of the Earth",
        earthdistance.members,
        trusted=False,
        requires=("cube",),
        domains=(earthdistance.DOMAIN,),
    ),
    _added(
        "amcheck",
        13578,
        ("1.0", "1.1", "1.2", "1.3", "1.4", "1.5"),
        "functions for verifying relation integrity",
        amcheck.members,
        trusted=False,
    ),
    _added(
        "tablefunc",
        13579,
        ("1.0",),
        "functions that manipulate whole tables, including crosstab",
        tablefunc.members,
    ),
    _added(
        "fuzzystrmatch",
        13581,
        ("1.1", "1.2"),
        "determine similarities and distance between strings",
        fuzzystrmatch.members,
        cluster_version=Since.FUZZYSTRMATCH,
    ),
    _added("unaccent", 13572, ("1.1",), "text search dictionary that removes accents", unaccent.members),
    _added(
        "vector",
        13573,
        ("0.5.0", "0.5.1", "0.6.0", "0.6.1", "0.6.2", "0.7.0", "0.7.1", "0.7.2", "0.7.3", "0.7.4", "0.8.0"),
        "vector data type and ivfflat and hnsw access methods",
        embeddings.members,
    ),
)
EXTENSIONS: Final = {one.name: one for one in _AVAILABLE}
SCRIPTED_EXTENSIONS: Final = tuple(extension.name for extension in _AVAILABLE if extension.has_script)
JOB_RUNNING_EXTENSIONS: Final = tuple(extension.name for extension in _AVAILABLE if extension.runs_jobs)
EXTENSIONS_BY_ID: Final = {one.id: one for one in _AVAILABLE}
BUILTINS: Final[tuple[Builtin, ...]] = tuple(
    replace(member, extension=one.name) for one in _AVAILABLE for member in one.members()
)
