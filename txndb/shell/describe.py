"""The \\d commands. Their pg_catalog queries work on both txndb and PostgreSQL."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from txndb.client import Connection
from txndb.shell.arguments import CommandError, substitute, unquoted
from txndb.shell.runner import Runner

DATABASES: Final = """\
SELECT d.datname AS "Name", pg_catalog.pg_get_userbyid(d.datdba) AS "Owner"
FROM pg_catalog.pg_database d WHERE d.datname ~ %s ORDER BY 1"""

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

EXTENSIONS: Final = """\
SELECT e.extname AS "Name", e.extversion AS "Version", n.nspname AS "Schema",
  COALESCE(pg_catalog.obj_description(e.oid, 'pg_extension'), '') AS "Description"
FROM pg_catalog.pg_extension e JOIN pg_catalog.pg_namespace n ON n.oid = e.extnamespace
WHERE e.extname ~ %s ORDER BY 1"""

_FUNCTIONS: Final = """\
SELECT n.nspname AS "Schema", p.proname AS "Name",
  COALESCE(pg_catalog.pg_get_function_result(p.oid), '') AS "Result data type",
  pg_catalog.pg_get_function_arguments(p.oid) AS "Argument data types",
  CASE p.prokind WHEN 'a' THEN 'agg' WHEN 'w' THEN 'window' WHEN 'p' THEN 'proc' ELSE 'func' END AS "Type"
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
WHERE n.nspname ~ %s AND p.proname ~ %s
  AND (%s OR n.nspname NOT IN ('pg_catalog', 'information_schema', 'txndb_internal'))
ORDER BY 1, 2, 4"""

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


def _expressions(runner: Runner, pattern: str) -> tuple[str, str]:
    """Convert a psql name pattern, such as `public.user*`, to regular expressions for the schema and the name.

    `*` and `?` are wildcards. Letters are folded to lower case unless they are in double quotes.
    """
    parts = [".*", ""]
    for piece in re.findall(r'"(?:[^"]|"")*"|.', substitute(pattern, runner.variables) or "*"):
        if piece == ".":
            parts.append("")
        else:
            plain = unquoted(piece) if piece[0] == '"' else piece.lower()
            parts[-1] += {"*": ".*", "?": "."}.get(piece) or re.escape(plain)
    return f"^{parts[-2]}$", f"^{parts[-1]}$"


def listing(query: str, runner: Runner, pattern: str) -> None:
    """Run `query` to list the objects, such as databases, whose names match `pattern`, and show the result."""
    runner.display.show(runner.conn.execute(query, _expressions(runner, pattern)[1:]))


def relations(runner: Runner, pattern: str, kinds: str, *, verbose: bool) -> None:
    """List the relations whose `relkind` is among `kinds`."""
    query = _RELATIONS.format(more=(_INDEXED if "i" in kinds else "") + (_COMMENT if verbose else ""))
    runner.display.show(runner.conn.execute(query, (kinds, *_expressions(runner, pattern), bool(pattern))))


def list_functions(runner: Runner, pattern: str) -> None:
    """List functions, procedures and aggregates. Built-in ones appear only if there is a pattern."""
    runner.display.show(runner.conn.execute(_FUNCTIONS, (*_expressions(runner, pattern), bool(pattern))))


def list_privileges(runner: Runner, pattern: str) -> None:
    """List the privileges and policies of tables, views and sequences."""
    query = _RELATIONS.format(more=_PRIVILEGES)
    runner.display.show(runner.conn.execute(query, ("rpvmS", *_expressions(runner, pattern), bool(pattern))))


def details(runner: Runner, pattern: str, *, verbose: bool = False) -> None:
    r"""Run `\d PATTERN`: show the columns, indexes and constraints of each matching relation.

    If the pattern names no schema and some matches are visible on the search path, only those are shown. Without a
    pattern, list all relations.
    """
    if not pattern:
        relations(runner, "", "rpvmS", verbose=verbose)
        return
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
