"""Compares the rows that the scripts `everything*.sql` add to each system relation, on txndb and on PostgreSQL.

Oids are replaced by the identities of their objects. Rows are paired by the fewest leading columns that are unique on
PostgreSQL. The members of extensions are left out, because they are built into txndb.
"""

import re
import tomllib
from collections import defaultdict
from functools import cache
from pathlib import Path

import psycopg

from tests.support.postgres.server import REFERENCE_VERSION
from tests.support.sql.dumps import SCRIPTS, run

KNOWN = tomllib.loads(Path(__file__).with_name("catalog_differences.toml").read_text("utf-8"))
RELATIONS = """SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v') AND relname !~ '^_' ORDER BY 1"""
OF_THE_MOMENT = re.compile(
    r"pg_(stat_|statio_|locks|cursors|prepared_statements|backend_|shmem_|timezone_|stats|statistic$)"
)
"""The relations whose rows depend on timing or on sampling."""
DEFINITIONS = {
    "pg_attrdef": ("pg_get_expr(adbin, adrelid)",),
    "pg_class": (
        "pg_get_partkeydef(oid)",
        "pg_get_expr(relpartbound, oid)",
        "pg_get_partition_constraintdef(oid)",
    ),
    "pg_constraint": ("pg_get_constraintdef(oid)", "pg_get_constraintdef(oid, true)"),
    "pg_index": ("pg_get_indexdef(indexrelid)", "pg_get_indexdef(indexrelid, 1, true)"),
    "pg_proc": (
        "pg_get_functiondef(CASE WHEN prokind <> 'a' AND prolang <> 12 THEN oid END)",
        "pg_get_function_arguments(oid)",
        "pg_get_function_result(oid)",
    ),
    "pg_rewrite": ("pg_get_viewdef(ev_class)", "pg_get_ruledef(oid)"),
    "pg_statistic_ext": ("pg_get_statisticsobjdef(oid)",),
    "pg_trigger": ("pg_get_triggerdef(oid)", "pg_get_triggerdef(oid, true)"),
}
CLASS_COLUMNS = {"objid": "classid", "refobjid": "refclassid", "objoid": "classoid"}
"""Maps a column with the oid of any kind of object to the column that names its catalog."""
OID_TYPES = (26, 30, 1028)
NODE_TREE = 194
OID_IN_NAME = re.compile(r"\d+_\d+(?=_\d+_not_null)|(?<=_)\d{4,}")
INTERNAL = re.compile("pg_toast|RI_ConstraintTrigger|ri_constrainttrigger")
"""Matches the objects with which PostgreSQL stores large values and enforces foreign keys."""


def referenced_catalogs(postgres_url):
    """Map each (relation, column) that holds oids to the system catalog that the oids refer to."""
    query = """SELECT fktable::text, fkcols[1], CASE WHEN pkcols[1] = 'oid' THEN pktable::text ELSE 'pg_class' END
        FROM pg_get_catalog_foreign_keys()"""
    with psycopg.connect(postgres_url) as conn:
        return {(relation, column): catalog for relation, column, catalog in conn.execute(query)}


class Reader:
    """Reads system relations as text, with names in place of oids."""

    def __init__(self, conn, references):
        self._conn = conn
        self._references = references
        self._identity = cache(self._read_identity)

    def read(self, relation):
        columns = "".join(
            f', {call} AS "{re.sub("CASE.*END", "oid", call)}"' for call in DEFINITIONS.get(relation, ())
        )
        result = self._conn.execute(f"SELECT *{columns} FROM {relation}").pgresult
        fields = range(result.nfields)
        types = {result.fname(at).decode(): result.ftype(at) for at in fields}
        return types, {tuple(result.get_value(row, at) for at in fields) for row in range(result.ntuples)}

    def _read_identity(self, catalog, oid):
        if oid == "0":
            return oid
        if catalog == "pg_enum":
            return "label"
        query = "SELECT pg_describe_object(%s::regclass, %s::oid, 0)"
        return self._conn.execute(query, (catalog, oid)).fetchone()[0] or "unknown object"

    def resolve(self, relation, types, values):
        row = {
            name: None if value is None else value.decode() for name, value in zip(types, values, strict=True)
        }
        return {
            name: value and self._resolve_value(relation, row, name, types[name])
            for name, value in row.items()
        }

    def _resolve_value(self, relation, row, column, type_oid):
        value = row[column]
        if column == "collversion" and row["collprovider"] == "i":  # The servers may use different libraries.
            return "version"
        if type_oid == NODE_TREE:
            return "tree"
        if type_oid in OID_TYPES:
            catalog = relation if column == "oid" else self._references.get((relation, column))
            catalog = row.get(CLASS_COLUMNS.get(column), catalog)
            if catalog in (None, "pg_roles") or column == "reltoastrelid":
                return "0" if value == "0" else "oid"
            value = "; ".join(self._identity(catalog, oid) for oid in re.findall(r"\d+", value))
        return OID_IN_NAME.sub("N", value)


def added_rows(url, references):
    """Run the script in an empty database, and return the new rows of each system relation."""
    prerequisites = re.compile(
        rb"^(?:CREATE EXTENSION|CREATE SCHEMA added|DO .* CREATE ROLE).*\n", re.MULTILINE
    )
    script = SCRIPTS[REFERENCE_VERSION]
    run("psql", url, "-X", given=b"".join(prerequisites.findall(script)))
    with psycopg.connect(url, autocommit=True, options="-c timezone=UTC") as conn:
        reader = Reader(conn, references)
        relations = [name for (name,) in conn.execute(RELATIONS) if not OF_THE_MOMENT.match(name)]
        before = {relation: reader.read(relation)[1] for relation in relations}
        run("psql", url, "-X", given=prerequisites.sub(b"", script))
        added = {}
        for relation in relations:
            types, rows = reader.read(relation)
            resolved = (reader.resolve(relation, types, row) for row in rows - before[relation])
            added[relation] = sorted((row for row in resolved if not INTERNAL.search(str(row))), key=str)
        return added


def _by_key(rows, width):
    return {tuple(row.values())[:width]: row for row in rows}


def differences(expected, actual):
    """Return examples of each difference, by a name such as "pg_class.relpages" or "pg_depend: missing rows"."""
    examples = defaultdict(list)
    for relation, rows in expected.items():
        distinct = len(_by_key(rows, None))
        width = next(width for width in range(1, 100) if len(_by_key(rows, width)) == distinct)
        theirs = _by_key(rows, width)
        ours = _by_key(actual[relation], width)
        for key in sorted(theirs.keys() ^ ours.keys(), key=str):
            examples[f"{relation}: {'missing' if key in theirs else 'extra'} rows"].append(key)
        for key, row in theirs.items():
            for column, value in row.items():
                if key in ours and ours[key][column] != value:
                    examples[f"{relation}.{column}"].append((key, value, ours[key][column]))
    return examples


def known_row_differences():
    """Return the number of differing rows for each documented difference."""
    return {name: count for entry in KNOWN["relations"] for name, count in entry["rows"].items()}


def known_patterns(kind):
    return [pattern for entry in KNOWN[kind] for pattern in entry["patterns"]]


BUILT_IN_ROWS = {
    "relation": "SELECT relname, relnamespace::regnamespace, relkind FROM pg_class WHERE relkind IN ('r', 'v')",
    "column": """SELECT relname || '.' || attname, attnum FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        WHERE relkind IN ('r', 'v') AND attnum > 0""",
    "role": """SELECT rolname, oid, rolcanlogin, rolinherit FROM pg_roles
        WHERE rolname ~ '^pg_' AND rolname <> 'pg_read_history'""",
    "collation": """SELECT collname, oid, collprovider, collencoding, collisdeterministic FROM pg_collation
        WHERE oid < 10000""",
    "type": """SELECT typname, oid, typlen, typtype, typcategory, typalign, typstorage, typbyval, typcollation
        FROM pg_type WHERE oid < 10000 AND typrelid = 0""",
    "setting": "SELECT name, vartype, unit, context, enumvals FROM pg_settings WHERE name !~ '[.]'",
}
"""Queries for the built-in objects of each kind. The first column is the object's name."""
PARTLY_PROVIDED = ("type", "setting")
"""The manual lists which of these txndb has, so only those are compared."""


def differing_built_in_rows(postgres, txndb):
    """Return the built-in objects that differ or exist on one side only, as in "role pg_checkpoint"."""
    names = set()
    for kind, query in BUILT_IN_ROWS.items():
        theirs, ours = (set(conn.execute(f"SELECT r::text FROM ({query}) r")) for conn in (postgres, txndb))
        rows = ours - theirs if kind in PARTLY_PROVIDED else ours ^ theirs
        names |= {f"{kind} {row[1:].partition(',')[0]}" for (row,) in rows}
    return names


FUNCTIONS = """SELECT proname::text, oid::regproc::text, proargtypes::oid[]::regtype[]::text[], provariadic <> 0,
        prokind, (SELECT aggnumdirectargs FROM pg_aggregate WHERE aggfnoid = p.oid AND aggkind <> 'n')
    FROM pg_proc p WHERE oid < 16384 AND proargtypes::oid[] || prorettype <@ %s::oid[] AND oid NOT IN ({support})
    AND coalesce(obj_description(oid, 'pg_proc'), '') !~ '^(implementation of|deprecated|I/O|aggregate )'"""
CONCRETE_TYPES = {
    **dict.fromkeys(('"any"', "anyelement", "anynonarray", "anycompatible"), "integer"),
    **dict.fromkeys(("anyarray", "anycompatiblearray"), "integer[]"),
    "anyrange": "int4range",
    "anymultirange": "int4multirange",
    "anyenum": "some_enum",
    "record": "some_row",
}
"""The types that stand in for the polymorphic ones in a call."""
OPERATIONS = """SELECT format('%%s %%s %%s', oprleft::regtype, oprname, oprright::regtype),
        format('%%s %%s NULL::%%s', 'NULL::' || nullif(oprleft, 0)::regtype, oprname, oprright::regtype)
    FROM pg_operator WHERE array_remove(ARRAY[oprleft, oprright], 0) <@ %(types)s::oid[]
    UNION SELECT format('%%s::%%s', castsource::regtype, casttarget::regtype),
        format('NULL::%%s::%%s', castsource::regtype, casttarget::regtype)
    FROM pg_cast WHERE ARRAY[castsource, casttarget] <@ %(types)s::oid[]"""


def _result_type(conn, query):
    """Return the oid of a query's first column, or None if the query is refused. All user types count as one."""
    if conn.pgconn.prepare(b"", query.encode()).status != psycopg.pq.ExecStatus.COMMAND_OK:
        return None
    return min(conn.pgconn.describe_prepared(b"").ftype(0), 16384)


def _call(name, qualified_name, types, is_variadic, kind, direct_count):
    """Return a query that calls a function with NULLs of its declared types."""
    concrete = CONCRETE_TYPES | ({"anyelement": "some_row"} if "populate_record" in name else {})
    arguments = [f"NULL::{concrete.get(type_, type_)}" for type_ in types]
    if is_variadic and types[-1] != '"any"':
        arguments[-1] = f"VARIADIC {arguments[-1]}"
    clause = "OVER ()" if kind == "w" else ""
    if direct_count is not None:
        clause = f"WITHIN GROUP (ORDER BY {arguments[-1]})"
        arguments = arguments[:direct_count]
    schema = "information_schema" if qualified_name.startswith("information_schema.") else "pg_catalog"
    call = f'{schema}."{name}"({", ".join(arguments)}) {clause}'
    return f"SELECT * FROM {call} AS t (a integer)" if "_to_record" in name else f"SELECT {call}"


def missing_built_ins(postgres, txndb, references):
    """Return the functions, operators and casts that txndb lacks although it has their types.

    A function counts as present if each of its signatures can be called, and has PostgreSQL's result type. Support
    functions are left out. The connections must be to empty databases.
    """
    types = txndb.execute(
        "SELECT oid, typtype FROM pg_type WHERE typname NOT IN ('internal', 'cstring')"
    ).fetchall()
    support = " UNION ".join(
        f"SELECT {column}::oid FROM {relation}"
        for (relation, column), catalog in references.items()
        if catalog == "pg_proc" and column not in ("aggfnoid", "oprcode")
    )
    for conn in (postgres, txndb):
        conn.execute("CREATE TYPE some_enum AS ENUM ('a'); CREATE TYPE some_row AS (a integer)")
    functions = postgres.execute(FUNCTIONS.format(support=support), ([oid for oid, _ in types],))
    queries = [(function[0], _call(*function)) for function in functions]
    operations = postgres.execute(OPERATIONS, {"types": [oid for oid, kind in types if kind != "p"]})
    queries += [(name, f"SELECT {expression}") for name, expression in operations]
    return {
        name
        for name, query in queries
        if _result_type(postgres, query) not in (None, _result_type(txndb, query))
    }
