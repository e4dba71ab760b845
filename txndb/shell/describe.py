"""The \\d commands. Their pg_catalog queries work on both txndb and PostgreSQL."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from txndb.client import Connection
from txndb.shell.arguments import CommandError, unquoted, words
from txndb.shell.names import INTERNAL_TABLES
from txndb.shell.runner import Runner

_DATABASES: Final = """\
SELECT d.datname AS "Name", pg_catalog.pg_get_userbyid(d.datdba) AS "Owner"{more}
FROM pg_catalog.pg_database d WHERE d.datname ~ %s ORDER BY 1"""
# The columns for locales differ among PostgreSQL's versions, so they are read from the row as JSON.
_DATABASE_DETAILS: Final = """, pg_catalog.pg_encoding_to_char(d.encoding) AS "Encoding",
  CASE to_jsonb(d) ->> 'datlocprovider' WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END
    AS "Locale Provider", d.datcollate AS "Collate", d.datctype AS "Ctype",
  COALESCE(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', '') AS "Locale",
  COALESCE(to_jsonb(d) ->> 'daticurules', '') AS "ICU Rules",
  COALESCE(array_to_string(d.datacl, chr(10)), '') AS "Access privileges",
  CASE WHEN pg_catalog.has_database_privilege(d.oid, 'CONNECT')
    THEN pg_catalog.pg_size_pretty(pg_catalog.pg_database_size(d.oid)) ELSE 'No Access' END AS "Size",
  (SELECT spcname FROM pg_catalog.pg_tablespace WHERE oid = d.dattablespace) AS "Tablespace",
  COALESCE(pg_catalog.shobj_description(d.oid, 'pg_database'), '') AS "Description" """

_SETTINGS: Final = """\
SELECT s.name AS "Parameter", pg_catalog.current_setting(s.name) AS "Value"{more}
FROM pg_catalog.pg_settings s
WHERE s.name ~* %s AND (%s OR (s.source <> 'default' AND s.setting IS DISTINCT FROM s.boot_val)) ORDER BY 1"""
_SETTING_DETAILS: Final = """, s.vartype AS "Type", s.context AS "Context",
  COALESCE((SELECT array_to_string(paracl, chr(10)) FROM pg_catalog.pg_parameter_acl WHERE parname = lower(s.name)), '')
    AS "Access privileges" """

SCHEMAS: Final = """\
SELECT nspname AS "Name", pg_catalog.pg_get_userbyid(nspowner) AS "Owner" FROM pg_catalog.pg_namespace
WHERE nspname ~ %s AND nspname !~ '^pg_' AND nspname <> 'information_schema' ORDER BY 1"""

ROLES: Final = """\
SELECT rolname AS "Role name", concat_ws(', ', CASE WHEN rolsuper THEN 'Superuser' END,
  CASE WHEN rolcreaterole THEN 'Create role' END, CASE WHEN rolcreatedb THEN 'Create DB' END,
  CASE WHEN NOT rolcanlogin THEN 'Cannot login' END, CASE WHEN NOT rolinherit THEN 'No inheritance' END,
  CASE WHEN rolbypassrls AND NOT rolsuper THEN 'Bypass RLS' END, NULLIF(rolconnlimit, -1) || ' connections',
  'Password valid until ' || rolvaliduntil) AS "Attributes",
  ARRAY(SELECT pg_catalog.pg_get_userbyid(roleid) FROM pg_catalog.pg_auth_members WHERE member = r.oid ORDER BY 1)::text
    AS "Member of"
FROM pg_catalog.pg_roles r WHERE rolname ~ %s AND rolname !~ '^pg_' ORDER BY 1"""

TABLESPACES: Final = """\
SELECT spcname AS "Name", pg_catalog.pg_get_userbyid(spcowner) AS "Owner",
  COALESCE(array_to_string(spcoptions, ', '), '') AS "Options"
FROM pg_catalog.pg_tablespace WHERE spcname ~ %s ORDER BY 1"""

_MATCHING_TYPES: Final = """
FROM pg_catalog.pg_type t JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace
WHERE n.nspname ~ %(schema)s AND (t.typname ~ %(name)s OR pg_catalog.format_type(t.oid, NULL) ~ %(name)s)
  AND (%(with_system)s OR n.nspname NOT IN ('pg_catalog', 'information_schema', 'txndb_internal'))"""
_TYPE_COMMENT: Final = """, COALESCE(pg_catalog.obj_description(t.oid, 'pg_type'), '') AS "Description" """
_TYPE_PRIVILEGES: Final = """, COALESCE(array_to_string(t.typacl, chr(10)), '') AS "Access privileges" """
_TYPES: Final = f"""\
SELECT n.nspname AS "Schema", pg_catalog.format_type(t.oid, NULL) AS "Name"{{more}}{_TYPE_COMMENT}{_MATCHING_TYPES}
  AND (t.typrelid = 0 OR t.typrelid IN (SELECT oid FROM pg_catalog.pg_class WHERE relkind = 'c'))
  AND (%(with_arrays)s OR t.oid NOT IN (SELECT typarray FROM pg_catalog.pg_type))
ORDER BY 1, 2"""
_TYPE_DETAILS: Final = f""", t.typname AS "Internal name",
  CASE WHEN t.typrelid <> 0 THEN 'tuple' WHEN t.typlen < 0 THEN 'var' ELSE t.typlen::text END AS "Size",
  array_to_string(ARRAY(SELECT enumlabel FROM pg_catalog.pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
    chr(10)) AS "Elements", pg_catalog.pg_get_userbyid(t.typowner) AS "Owner"{_TYPE_PRIVILEGES}"""
_DOMAINS: Final = f"""\
SELECT n.nspname AS "Schema", t.typname AS "Name", pg_catalog.format_type(t.typbasetype, t.typtypmod) AS "Type",
  COALESCE((SELECT c.collname::text FROM pg_catalog.pg_collation c, pg_catalog.pg_type base
    WHERE c.oid = t.typcollation AND base.oid = t.typbasetype AND c.oid <> base.typcollation), '') AS "Collation",
  CASE WHEN t.typnotnull THEN 'not null' ELSE '' END AS "Nullable", COALESCE(t.typdefault, '') AS "Default",
  array_to_string(ARRAY(SELECT pg_catalog.pg_get_constraintdef(oid, true) FROM pg_catalog.pg_constraint
    WHERE contypid = t.oid AND contype = 'c' ORDER BY conname), ' ') AS "Check"{{more}}{_MATCHING_TYPES}
  AND t.typtype = 'd'
ORDER BY 1, 2"""
_TYPE_ALIASES: Final = {"int": "int4", "decimal": "numeric", "float": "float8"}

_EXTENSIONS: Final = """\
SELECT e.extname AS "Name", e.extversion AS "Version", n.nspname AS "Schema",
  COALESCE(pg_catalog.obj_description(e.oid, 'pg_extension'), '') AS "Description"
FROM pg_catalog.pg_extension e JOIN pg_catalog.pg_namespace n ON n.oid = e.extnamespace
WHERE e.extname ~ %s ORDER BY 1"""
_EXTENSION_OBJECTS: Final = """\
SELECT e.extname AS "Name", pg_catalog.pg_describe_object(d.classid, d.objid, 0) AS "Object description"
FROM pg_catalog.pg_extension e LEFT JOIN pg_catalog.pg_depend d
  ON d.refclassid = 'pg_catalog.pg_extension'::regclass AND d.refobjid = e.oid AND d.deptype = 'e'
WHERE e.extname ~ %s ORDER BY 1, 2"""

_FUNCTIONS: Final = """\
SELECT n.nspname AS "Schema", p.proname AS "Name",
  COALESCE(pg_catalog.pg_get_function_result(p.oid), '') AS "Result data type",
  pg_catalog.pg_get_function_arguments(p.oid) AS "Argument data types",
  CASE p.prokind WHEN 'a' THEN 'agg' WHEN 'w' THEN 'window' WHEN 'p' THEN 'proc' ELSE 'func' END AS "Type"{more}
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
WHERE n.nspname ~ %s AND p.proname ~ %s
  AND (%s OR n.nspname NOT IN ('pg_catalog', 'information_schema', 'txndb_internal')){conditions}
ORDER BY 1, 2, 4"""
_FUNCTION_DETAILS: Final = """,
  CASE p.provolatile WHEN 'i' THEN 'immutable' WHEN 's' THEN 'stable' ELSE 'volatile' END AS "Volatility",
  pg_catalog.pg_get_userbyid(p.proowner) AS "Owner",
  CASE WHEN p.prosecdef THEN 'definer' ELSE 'invoker' END AS "Security",
  (SELECT lanname FROM pg_catalog.pg_language WHERE oid = p.prolang) AS "Language",
  COALESCE(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc) AS "Source code",
  COALESCE(pg_catalog.obj_description(p.oid, 'pg_proc'), '') AS "Description" """
_IS_TRIGGER: Final = "p.prorettype = 'pg_catalog.trigger'::regtype"
_FUNCTION_KINDS: Final = {
    "a": "p.prokind = 'a'",
    "n": f"p.prokind = 'f' AND NOT {_IS_TRIGGER}",
    "p": "p.prokind = 'p'",
    "t": _IS_TRIGGER,
    "w": "p.prokind = 'w'",
}
_ARGUMENT_TYPE: Final = """
  AND p.proargtypes[{position}] IN (
    SELECT t.oid FROM pg_catalog.pg_type t JOIN pg_catalog.pg_namespace tn ON tn.oid = t.typnamespace
    WHERE tn.nspname ~ %s AND (t.typname ~ %s OR pg_catalog.format_type(t.oid, NULL) ~ %s))"""

_RELATIONS: Final = """\
SELECT n.nspname AS "Schema", c.relname AS "Name",
  CASE c.relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'S' THEN 'sequence'
    WHEN 'i' THEN 'index' WHEN 'I' THEN 'index' ELSE 'table' END AS "Type",
  pg_catalog.pg_get_userbyid(c.relowner) AS "Owner"{more}
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  LEFT JOIN pg_catalog.pg_index x ON x.indexrelid = c.oid
WHERE strpos(%s, c.relkind::text) > 0 AND n.nspname ~ %s AND c.relname ~ %s
  AND (%s OR n.nspname !~ '^(pg_catalog$|information_schema$|pg_toast)')
ORDER BY 1, 2"""
_INTERNAL_RELATIONS: Final = """\
SELECT 'txndb_internal' AS "Schema", name AS "Name", 'view' AS "Type", 'root' AS "Owner"
FROM unnest(%s::text[]) name WHERE name ~ %s ORDER BY 2"""
"""The system catalog does not list these."""
_POLICIES: Final = """\
SELECT concat(policyname, ' AS ' || NULLIF(permissive, 'PERMISSIVE'), ' FOR ' || NULLIF(cmd, 'ALL'),
  ' TO ' || array_to_string(roles, ', '), ' USING ' || qual, ' WITH CHECK ' || with_check)
FROM pg_catalog.pg_policies"""
_PRIVILEGES: Final = f""", COALESCE(array_to_string(c.relacl, chr(10)), '') AS "Access privileges",
  array_to_string(ARRAY(SELECT attname || ': ' || array_to_string(attacl, ', ') FROM pg_catalog.pg_attribute
    WHERE attrelid = c.oid AND attacl IS NOT NULL ORDER BY attnum), chr(10)) AS "Column privileges",
  array_to_string(ARRAY({_POLICIES} WHERE schemaname = n.nspname AND tablename = c.relname ORDER BY 1), chr(10))
    AS "Policies" """
_INDEXED: Final = ', x.indrelid::regclass::text AS "Table"'
_SIZE: Final = """, COALESCE(pg_catalog.pg_size_pretty(pg_catalog.pg_table_size(c.oid)), '') AS "Size" """
_COMMENT: Final = ", COALESCE(pg_catalog.obj_description(c.oid, 'pg_class'), '') AS \"Description\""
_COLUMN_COMMENT: Final = ", COALESCE(pg_catalog.col_description(a.attrelid, a.attnum), '') AS \"Description\""

_COLUMNS: Final = """\
SELECT a.attname AS "Column", pg_catalog.format_type(a.atttypid, a.atttypmod) AS "Type",
  CASE WHEN a.attnotnull THEN 'not null' ELSE '' END AS "Nullable",
  COALESCE(pg_catalog.pg_get_expr(d.adbin, d.adrelid), '') AS "Default"{more}
FROM pg_catalog.pg_attribute a
  LEFT JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
WHERE a.attrelid = {oid} AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY a.attnum"""

_INDEXES: Final = """\
SELECT i.relname, x.indisprimary, x.indisunique, pg_catalog.pg_get_indexdef(x.indexrelid)
FROM pg_catalog.pg_index x JOIN pg_catalog.pg_class i ON i.oid = x.indexrelid
WHERE x.indrelid = {oid} ORDER BY x.indisprimary DESC, 1"""

_CONSTRAINTS: Final = """\
SELECT '"' || conname || '" ' || pg_catalog.pg_get_constraintdef(oid, true)
FROM pg_catalog.pg_constraint WHERE conrelid = {oid} AND contype = """

_SECTIONS: Final = {
    "Check constraints:": _CONSTRAINTS + "'c'",
    "Foreign-key constraints:": _CONSTRAINTS + "'f'",
    "Referenced by:": """SELECT 'TABLE ' || conrelid::regclass::text || ' ' || pg_catalog.pg_get_constraintdef(oid)
        FROM pg_catalog.pg_constraint WHERE confrelid = {oid}""",
    "Row-level security:": """SELECT CASE WHEN relforcerowsecurity THEN 'forced' ELSE 'enabled' END
        FROM pg_catalog.pg_class WHERE oid = {oid} AND relrowsecurity""",
    "Policies:": _POLICIES
    + """, pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
        WHERE c.oid = {oid} AND schemaname = n.nspname AND tablename = c.relname""",
    "Triggers:": """SELECT pg_catalog.pg_get_triggerdef(oid)
        FROM pg_catalog.pg_trigger WHERE tgrelid = {oid} AND NOT tgisinternal""",
}
_VERBOSE_SECTIONS: Final = {
    "View definition:": """SELECT pg_catalog.pg_get_viewdef(oid)
        FROM pg_catalog.pg_class WHERE oid = {oid} AND relkind IN ('v', 'm')""",
    "Description:": "SELECT pg_catalog.obj_description({oid}, 'pg_class')",
}
_WILDCARDS: Final = {"*": ".*", "?": "."}


def _pattern_parts(pattern: str) -> list[str]:
    """Convert a psql name pattern, such as `public.user*`, to a regular expression for each part between dots.

    `*` and `?` are wildcards, and the other operators of regular expressions, except `$` and `[]`, keep their meaning.
    Text in double quotes is literal, and other letters are folded to lower case.
    """
    parts = [""]
    for piece in re.findall(r'"(?:[^"]|"")*"|\[\]|.', pattern or "*"):
        if piece == ".":
            parts.append("")
        elif piece[0] == '"' or piece in ("$", "[]"):
            parts[-1] += re.escape(unquoted(piece))
        else:
            parts[-1] += _WILDCARDS.get(piece, piece.lower())
    return parts


def _expressions(runner: Runner, pattern: str) -> tuple[str, str]:
    """Convert a pattern to regular expressions for the schema and the name."""
    parts = _pattern_parts(pattern)
    *database, schema, name = parts if parts[1:] else [".*", *parts]
    if database:
        [(current,)] = runner.conn.execute("SELECT current_database()").fetchall()
        if database not in ([current], [re.escape(current)]):
            raise CommandError(f"the pattern {pattern} names another database, or has too many dots")
    return f"^({schema})$", f"^({name})$"


def _pattern(runner: Runner, argument: str) -> str:
    """Return the only pattern among a command's arguments, or "" if there is none."""
    pattern, *more = words(argument, runner.variables) or [""]
    if more:
        raise CommandError("too many arguments: expected at most one pattern")
    return pattern


def listing(query: str, runner: Runner, argument: str) -> None:
    """Run `query` to list the objects, such as databases, whose names match the pattern, and show the result."""
    runner.display.show(runner.conn.execute(query, _expressions(runner, _pattern(runner, argument))[1:]))


def relations(kinds: str, runner: Runner, argument: str, modifiers: str = "") -> None:
    """List the relations whose `relkind` is among `kinds`."""
    pattern = _pattern(runner, argument)
    query = _RELATIONS.format(
        more=(_INDEXED if "i" in kinds else "") + (_COMMENT + _SIZE if "+" in modifiers else "")
    )
    with_system = bool(pattern) or "S" in modifiers
    schema, name = _expressions(runner, pattern)
    if _pattern_parts(pattern)[:-1] == ["txndb_internal"] and {"r", "v"} & set(kinds):
        runner.display.show(runner.conn.execute(_INTERNAL_RELATIONS, (INTERNAL_TABLES.split(), name)))
    else:
        runner.display.show(runner.conn.execute(query, (kinds, schema, name, with_system)))


def list_databases(runner: Runner, argument: str, modifiers: str = "") -> None:
    """List databases, with `+` also their locales, privileges and sizes."""
    listing(_DATABASES.format(more=_DATABASE_DETAILS if "+" in modifiers else ""), runner, argument)


def list_settings(runner: Runner, argument: str, modifiers: str = "") -> None:
    """List the settings that match the pattern, or without one those that differ from their defaults."""
    pattern = _pattern(runner, argument)
    name = r"\.".join(_pattern_parts(pattern))
    query = _SETTINGS.format(more=_SETTING_DETAILS if "+" in modifiers else "")
    runner.display.show(runner.conn.execute(query, (f"^({name})$", bool(pattern))))


def list_extensions(runner: Runner, argument: str, modifiers: str = "") -> None:
    """List extensions, or with `+` the objects in them."""
    listing(_EXTENSION_OBJECTS if "+" in modifiers else _EXTENSIONS, runner, argument)


def list_functions(runner: Runner, argument: str, modifiers: str = "") -> None:
    """List functions, procedures and aggregates. Built-in ones appear only with a pattern or the modifier `S`.

    Further patterns match the types of the first arguments, and `-` requires that there is no such argument.
    """
    pattern, *type_patterns = words(argument, runner.variables) or [""]
    parameters = [*_expressions(runner, pattern), bool(pattern) or "S" in modifiers]
    conditions = ""
    if kinds := [condition for letter, condition in _FUNCTION_KINDS.items() if letter in modifiers]:
        conditions += f" AND ({' OR '.join(kinds)})"
    for position, type_pattern in enumerate(type_patterns):
        if type_pattern == "-":
            conditions += f" AND p.pronargs <= {position}"
        else:
            schema, name = _expressions(runner, type_pattern)
            conditions += _ARGUMENT_TYPE.format(position=position)
            parameters += [schema, name, name]
    query = _FUNCTIONS.format(more=_FUNCTION_DETAILS if "+" in modifiers else "", conditions=conditions)
    runner.display.show(runner.conn.execute(query, parameters))


def list_types(runner: Runner, argument: str, modifiers: str = "") -> None:
    """List types, except the row types of tables. Array types appear only if the pattern contains `[]`."""
    _show_types(_TYPES.format(more=_TYPE_DETAILS if "+" in modifiers else ""), runner, argument, modifiers)


def list_domains(runner: Runner, argument: str, modifiers: str = "") -> None:
    """List domains with their base types and constraints."""
    more = _TYPE_PRIVILEGES + _TYPE_COMMENT if "+" in modifiers else ""
    _show_types(_DOMAINS.format(more=more), runner, argument, modifiers)


def _show_types(query: str, runner: Runner, argument: str, modifiers: str) -> None:
    pattern = _pattern(runner, argument)
    schema, name = _expressions(runner, _TYPE_ALIASES.get(pattern.lower(), pattern))
    parameters = {
        "schema": schema,
        "name": name,
        "with_system": bool(pattern) or "S" in modifiers,
        "with_arrays": "[]" in pattern,
    }
    runner.display.show(runner.conn.execute(query, parameters))


def list_privileges(runner: Runner, argument: str) -> None:
    """List the privileges and policies of tables, views and sequences."""
    pattern = _pattern(runner, argument)
    query = _RELATIONS.format(more=_PRIVILEGES)
    runner.display.show(runner.conn.execute(query, ("rpvmS", *_expressions(runner, pattern), bool(pattern))))


def details(runner: Runner, argument: str, modifiers: str = "") -> None:
    r"""Run `\d PATTERN`: show the columns, indexes and constraints of each matching relation.

    If the pattern names no schema and some matches are visible on the search path, only those are shown. Without a
    pattern, list all relations.
    """
    pattern = _pattern(runner, argument)
    if not pattern:
        relations("rpvmS", runner, "", modifiers)
        return
    verbose = "+" in modifiers
    conn = runner.conn
    display = runner.display
    query = _RELATIONS.format(more=", c.oid, pg_catalog.pg_table_is_visible(c.oid)")
    found = conn.execute(query, ("rpvmSiI", *_expressions(runner, pattern), True)).fetchall()
    if not found:
        raise CommandError(f'Did not find any table named "{pattern}".')
    options = msgspec.structs.replace(display.options, footer=False, title="")
    if options.expanded == "auto":
        options.expanded = "off"
    parts = []
    visible = [row for row in found if row[-1] or "." in pattern]
    for schema, name, kind, _, oid, _ in visible or found:
        columns = conn.execute(_COLUMNS.format(oid=oid, more=_COLUMN_COMMENT if verbose else ""))
        parts += [f'{kind.capitalize()} "{schema}.{name}"\n', display.format(columns, options)]
        if options.is_human_readable:
            parts.append(_footer(conn, oid, _SECTIONS | _VERBOSE_SECTIONS if verbose else _SECTIONS))
    display.page("".join(parts))


def _footer(conn: Connection, oid: int, sections: dict[str, str]) -> str:
    lines = []
    indexes = conn.execute(_INDEXES.format(oid=oid)).fetchall()
    if indexes:
        lines.append("Indexes:")
    for name, primary, unique, definition in indexes:
        kind = "PRIMARY KEY, " if primary else "UNIQUE, " if unique else ""
        method = str(definition).partition(" USING ")[2] or str(definition)
        lines.append(f'    "{name}" {kind}{method}')
    for heading, query in sections.items():
        if texts := sorted(f"    {text}" for (text,) in conn.execute(query.format(oid=oid)) if text):
            lines += [heading, *texts]
    return "".join(f"{line}\n" for line in lines)
