"""Tests of the SQL shell's scripts, backslash commands and tab completion, against an embedded database."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.postgres.reference import empty_database
from tests.support.postgres.server import postgres_program
from txndb.client import Connection, connect
from txndb.shell.commands import dispatch
from txndb.shell.completion import SqlCompleter
from txndb.shell.display import Display
from txndb.shell.names import INTERNAL_TABLES, UNLISTED_FUNCTIONS
from txndb.shell.prompt import _history
from txndb.shell.runner import Failed, Quit, Runner

Run = Callable[[str | bytes], tuple[str, str]]
SCHEMA = """CREATE TABLE people (id INT PRIMARY KEY, name TEXT); COMMENT ON COLUMN people.name IS 'in full';
CREATE TABLE "Pets" (nick TEXT, owner INT REFERENCES people); CREATE VIEW names AS SELECT name FROM people;
CREATE TABLE parts (kit INT, num INT, in_kit INT, in_no INT, PRIMARY KEY (kit, num),
  FOREIGN KEY (in_kit, in_no) REFERENCES parts)"""


@pytest.fixture(scope="module")
def database() -> Iterator[Connection]:
    with connect(autocommit=True) as conn:
        conn.execute(SCHEMA)
        yield conn


@pytest.fixture(scope="module")
def with_routines() -> Iterator[Connection]:
    """Yield a connection to another database, which also has a function and a procedure."""
    with connect(autocommit=True) as conn:
        conn.execute(SCHEMA)
        conn.execute("CREATE FUNCTION doubled(n int) RETURNS int LANGUAGE sql AS 'SELECT 2 * n'")
        conn.execute("CREATE PROCEDURE tidy_up() LANGUAGE sql AS 'DELETE FROM parts'")
        yield conn


@pytest.fixture
def run(database: Connection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Return a function that runs a script in the SQL shell and returns (CSV output, error and status messages)."""
    monkeypatch.chdir(tmp_path)

    def run_file(script: str | bytes) -> tuple[str, str]:
        Path("a.sql").write_bytes(script.encode() if isinstance(script, str) else script)
        output, messages = list[str](), list[str]()
        runner = Runner(database.clone(), Display("csv", output.append), messages.append, dispatch)
        with suppress(Failed, Quit):
            runner.run_file("a.sql")
        runner.conn.close()
        return "".join(output), "".join(messages)

    return run_file


@pytest.mark.parametrize(
    ("script", "output"),
    [
        ("\ufeffSELECT length('a\r\nb') n;\r\n\\echo x\r\n", "n\n4\nx\n"),
        ("-- a\rSELECT -- b;\r1 n;\r\\echo x\rSELECT length('a\rb') n", "n\n1\nx\nn\n3\n"),
        ("/* a */ SELECT 1 n /* b */;", "n\n1\n"),
        ("\\set text 'it''s'\nSELECT :'text'::text :\"text\", ':text' b;", "it's,b\nit's,:text\n"),
        ("\\set a 1\n\\echo -n :a 'x  y'\n\\unset a\n\\echo :a", "1 x  y:a\n"),
        ("\\pset format unaligned\n\\pset null ?\n\\pset tuples_only\nSELECT 1, NULL;", "1|?\n"),
        ("\\pset format json\nSELECT '::1'::inet a, int4range(1, 2) b", '[\n  {"a":"::1","b":"[1,2)"}\n]\n'),
        ("\\a\n\\a\n\\t\n\\f ;\nSELECT 1, 2;\n\\t off\n\\C T\nSELECT 3 n;", "1;2\nT\nn\n3\n(1 row)\n"),
        ("\\a\n\\C T\n\\C\nSELECT 3 n;", " n\n---\n 3\n(1 row)\n"),
        ("SELECT 1 n \\watch 0 c=2", "n\n1\nn\n1\n"),
        ("SELECT 1 AS\nexit\n;\nexit\nSELECT 2;", "exit\n1\n"),
        (
            "\\set ON_ERROR_STOP off\nCOPY no FROM stdin;\nSELECT 1;\n\\.\n\\echo on\n\\c no\n\\echo never",
            "on\n",
        ),
        ("\\di peo*", "Schema,Name,Type,Owner,Table\npublic,people_pkey,index,root,people\n"),
    ],
)
def test_script_prints_the_expected_output(run: Run, script: str, output: str) -> None:
    assert run(script)[0] == output


@pytest.mark.parametrize(
    ("script", "expected_error"),
    [
        ("SELECT 1;\n-- a\n\nSELECT 1,\nwrong,\n2;", 'a.sql:5: ERROR:  column "wrong"'),
        ("-- a\nCOPY people FROM stdin;\n\\.\nSELECT\n1/0", "a.sql:4: ERROR:  division"),
        ("SELECT 1;".encode("utf-16"), "a.sql: this is UTF-16 text; save it as UTF-8"),
        ("SELECT 1;".encode("utf-16-be"), "a.sql: this is UTF-16BE text"),
        (b"\n'\xe4'", "a.sql:2: this is not UTF-8"),
        ("\\restrict k\n\\o x", "a.sql:2: \\o: backslash commands are restricted"),
        ("\\restrict k\n\\unrestrict j", "a.sql:2: \\unrestrict: wrong key"),
        ("\\copy people from no.csv", "a.sql:1: \\copy: no.csv: No such file"),
        ("\\copy people to no/no.csv", "a.sql:1: no/no.csv: No such file"),
        ("\\echo 'open", "a.sql:1: \\echo: unterminated quoted string"),
        ("\\i a.sql", "a.sql:1: \\i: included script files are nested"),
    ],
)
def test_script_error_reports_its_file_and_line(run: Run, script: str | bytes, expected_error: str) -> None:
    assert run(script)[1].startswith(expected_error)


@pytest.mark.slow
def test_backslash_d_commands_and_help_print_the_expected_sections(run: Run) -> None:
    output, _ = run('\\dn\n\\du\n\\pset format aligned\n\\d+ people\n\\d "Pets"\n\\d+ names\nhelp')
    wanted = ("public,", "Superuser", "in full", "Referenced by", "Foreign-key", "View definition", "\\watch")
    assert [text for text in wanted if text not in output] == []


def test_backslash_commands_list_privileges_and_row_security_policies(run: Run) -> None:
    output, _ = run(
        "BEGIN; CREATE ROLE staff; CREATE USER ann IN ROLE staff; CREATE TABLE g (k int);"
        "GRANT SELECT, UPDATE (k) ON g TO ann; CREATE POLICY p ON g FOR SELECT USING (k > 0);\n"
        "\\du ann\n\\z g\n\\pset format aligned\n\\d g\nROLLBACK;"
    )
    wanted = ("{staff}", "ann=r/root", "k: ann=w/root", "Policies:\n    p FOR SELECT TO public USING (k > 0)")
    assert [text for text in wanted if text not in output] == []


def test_backslash_copy_and_backslash_o_use_files_on_the_client(run: Run) -> None:
    output, messages = run(
        "CREATE TEMP TABLE t (a TEXT);\n\\copy (SELECT 'to' FROM (VALUES (1)) v) TO 'a b.csv' csv header\n"
        "\\copy t FROM 'a b.csv' (FORMAT csv, HEADER)\n\\o out\nTABLE t;\n\\o\n\\copy no TO out"
    )
    assert (output, Path("out").read_text(), messages[:8]) == ("", "a\nto\n", "a.sql:7:")


def test_edit_command_opens_the_last_statement_in_an_editor_and_runs_the_edited_text(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VISUAL", "perl -pi -e s/1/2/")
    assert run("SELECT 1 n;\n\\e") == ("n\n1\nn\n2\n", "")


def test_shell_restores_a_pg_dump_script(run: Run, postgres_url: str) -> None:
    with connect(postgres_url, autocommit=True) as admin:
        admin.execute('CREATE DATABASE "a zoo"')
        with admin.clone(database="a zoo") as conn:
            conn.execute(SCHEMA + "; INSERT INTO people VALUES (1, 'a;\\q'), (2, NULL)")
        dump = subprocess.check_output(
            [postgres_program("pg_dump"), "--create", f"{postgres_url}?dbname=a%20zoo"]
        )
        admin.execute('DROP DATABASE "a zoo"')
    output, messages = run(dump + b"SELECT current_database(), max(name) FROM public.names;")
    assert output.endswith("a zoo,a;\\q\n"), messages


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("SELECT 1; sel|", ["select"]),
        ("SELECT * FROM pe|", ['"Pets"', "people"]),
        ("SELECT | FROM people", ["id", "name"]),
        ('SELECT * FROM people JOIN "Pets" AS p ON p.|', ["p.owner = people.id", "p.nick", "p.owner"]),
        (
            'SELECT * FROM "Pets" LEFT JOIN people o ON |',
            ['o.id = "Pets".owner', "nick", "owner", "id", "name"],
        ),
        ('SELECT * FROM people JOIN "Pets" p ON p.owner = people.|', ["people.id", "people.name"]),
        (
            "SELECT * FROM parts a JOIN people ON true JOIN parts b ON b|",
            ["b.in_kit = a.kit AND b.in_no = a.num", "b.kit = a.in_kit AND b.num = a.in_no", "between", "by"],
        ),
        ("SELECT * FROM people JOIN names n ON n.|", ["n.name"]),
        ("INSERT INTO people (id, na|", ["name"]),
        ("SELECT * FROM people ORDER |", ["BY"]),
        ("SELECT 1::uu|", ["uuid"]),
        ("SELECT 'na|", []),
        ("DROP INDEX IF EXISTS peo|", ["people_pkey"]),
        ("SET statement_t|", ["statement_timeout"]),
        ("SET LOCAL lock_t|", ["lock_timeout"]),
        ("ALTER ROLE ann RESET lock_t|", ["lock_timeout"]),
        ("SET wal_l|", []),
        ("SHOW wal_l|", ["wal_level"]),
        ("SET bytea_output |", ["TO"]),
        ("SET bytea_output = |", ["escape", "hex", "DEFAULT"]),
        ("SET transaction_isolation TO rep|", ["'repeatable read'"]),
        ("SHOW CLUSTER |", ["SETTING", "SETTINGS"]),
        ("RESET CLUSTER SETTING node|", ["node_dead_after"]),
        ("SET CLUSTER SETTING rebalance = |", ["on", "off"]),
        ("UPDATE people SET na|", ["name"]),
        ("\\pset pager a|", ["always"]),
        ("\\h create tr|", ["trigger"]),
        ("\\wa|", ["\\watch"]),
        ("\\c def|", ["defaultdb"]),
        ("SELECT jsonb_build_o|", ["jsonb_build_object"]),
        ("SELECT id FROM people WHERE name = coale|", ["coalesce"]),
        ("SELECT nextv|", ["nextval"]),
        ("SELECT pg_catalog.jsonb_build_o|", ["pg_catalog.jsonb_build_object"]),
        ("SELECT * FROM generate_se|", ["generate_series"]),
        ("DELETE FROM generate_se|", []),
        ("SELECT dou|", ["doubled"]),
        ("DROP FUNCTION |", ["doubled"]),
        ("CALL |", ["tidy_up"]),
        ("\\sf dou|", ["doubled"]),
        ("SELECT * FROM txndb_internal.nod|", ["txndb_internal.nodes"]),
        ("SELECT leaseh| FROM txndb_internal.ranges", ["leaseholder"]),
    ],
)
def test_tab_completions_depend_on_the_surrounding_sql(
    with_routines: Connection, typed: str, offered: list[str]
) -> None:
    completer = SqlCompleter(Runner(with_routines, Display("csv", print), print, dispatch))
    found = completer.get_completions(Document(typed.replace("|", ""), typed.index("|")), CompleteEvent())
    assert [one.text for one in found] == offered


def test_completion_knows_the_tables_and_functions_that_the_catalog_does_not_list(
    database: Connection,
) -> None:
    virtual = LeaseWorld().node(1).sql.services.virtual
    assert INTERNAL_TABLES.split() == sorted(table.name for table in virtual.tables(internal=True))
    listed = {name for (name,) in database.execute("SELECT proname FROM pg_proc")}
    assert {function.name for function in virtual.functions()} - listed <= set(UNLISTED_FUNCTIONS.split())


def test_backslash_p_shows_the_statement_and_backslash_r_discards_it(run: Run) -> None:
    output, messages = run("\\p\nSELECT 1\n  AS n \\p\n;\nDROP TABLE people \\r\n;\n\\p\nSELECT 2 m \\p \\g")
    assert output == "Query buffer is empty.\nSELECT 1\n  AS n\nn\n1\nSELECT 1\n  AS n;\nSELECT 2 m\nm\n2\n"
    assert messages == "Query buffer reset (cleared).\n"


def test_backslash_cd_changes_the_directory_of_later_files(run: Run, tmp_path: Path) -> None:
    (tmp_path / "a b").mkdir()
    (tmp_path / "a b/inner.sql").write_text("\\echo inside")
    output, messages = run("\\cd 'a b'\n\\i inner.sql\n\\cd missing")
    assert output == "inside\n"
    assert messages.startswith("a.sql:3: \\cd: missing: ")


def test_backslash_errverbose_shows_all_fields_of_the_last_error(run: Run) -> None:
    script = (
        "\\errverbose\n\\set ON_ERROR_STOP off\nINSERT INTO people VALUES (7), (7);\nSELECT 1;\n\\errverbose"
    )
    messages = run(script)[1]
    assert messages.startswith("There is no previous error.\n")
    assert messages.endswith(
        'ERROR:  23505: duplicate key value violates unique constraint "people_pkey"\n'
        "DETAIL:  Key (id)=(7) already exists.\n"
        "SCHEMA NAME:  public\nTABLE NAME:  people\nCONSTRAINT NAME:  people_pkey\n"
    )


def test_backslash_df_and_dx_list_functions_and_extensions(run):
    output, messages = run(
        "BEGIN; CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql AS 'SELECT 2 * n';\n\\df\n\\df chr\n"
        "CREATE EXTENSION citext;\n\\dx ci*\n"
    )
    assert messages == ""
    assert output.splitlines()[1::2] == [
        "public,twice,integer,n integer,func",
        "pg_catalog,chr,text,integer,func",
        "citext,1.8,public,data type for case-insensitive character strings",
    ]


@pytest.mark.slow
def test_backslash_df_takes_modifiers_argument_types_and_regular_expressions(run):
    expected = {
        "\\dfp": ["pr"],
        "\\dfn": ["f", "f"],
        "\\dftp": ["pr", "tr"],
        "\\dfwS rank": ["rank"],
        "\\df f integer": ["f"],
        "\\df f int4 -": ["f"],
        "\\df f text[] text": [],
        "\\df (pr|tr)": ["pr", "tr"],
        '\\df "(pr|tr)"': [],
    }
    output, messages = run(
        "BEGIN; CREATE FUNCTION f(int) RETURNS int LANGUAGE sql AS 'SELECT 42';\n"
        "CREATE FUNCTION f(text[]) RETURNS int LANGUAGE sql RETURN 43;\n"
        "CREATE PROCEDURE pr() LANGUAGE sql AS 'SELECT 1';\n"
        "CREATE FUNCTION tr() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';\n"
        + "\n".join([*expected, "\\df+ f", "\\dx+"])
    )
    assert messages == ""
    *listings, details = output.split("Schema,Name,")[1:]
    names = [[row.split(",")[1] for row in listing.splitlines()[1:]] for listing in listings]
    assert names == list(expected.values())
    assert all(text in details for text in ("SELECT 42", "RETURN 43", "plpgsql,language plpgsql"))


@pytest.mark.parametrize(
    ("command", "message"),
    [("\\dt a b", "too many arguments"), ("\\df a.b.c", "another database"), ("\\dxS", "invalid command")],
)
def test_describe_command_refuses_what_it_cannot_match(run, command, message):
    assert message in run(command)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("columns", "options", "data", "fields"),
    [
        ("", "NULL '-'", "01/02/2024,x\n-,y\n", ["1"]),
        ("", "QUOTE ''''", "'01/02/2024',x\n", ["1"]),
        ("", "QUOTE E'\\''", "'01/02/2024',x\n", ["1"]),
        ("", "HEADER false", "01/02/2024,x\n\\.\n", ["1"]),
        ("", "HEADER false", "2024-01-02,1.2.10\n", []),
        ('(NAME, "day")', "HEADER false", "1.2.10,1.2.10\n", ["2"]),
    ],
)
def test_day_first_warning_follows_the_copy_options_and_the_column_types(run, columns, options, data, fields):
    Path("visits.csv").write_text(data)
    _, messages = run(
        "BEGIN; CREATE TEMP TABLE visits (day date, name text);\n"
        f"\\copy visits {columns} FROM visits.csv (FORMAT csv, {options})"
    )
    assert "ERROR" not in messages
    assert re.findall(r"every date of field (\d)", messages) == fields


@pytest.mark.parametrize(
    "entry",
    [
        "CREATE SUBSCRIPTION s CONNECTION 'host=h password = sesame' PUBLICATION p",
        "ALTER SUBSCRIPTION s CONNECTION E'host=h sslpassword\\t=sesame'",
        "ALTER SUBSCRIPTION s CONNECTION 'postgresql://u:open/sesame@h/d'",
        "\\c u:sesame@h:7432/d",
        "\\set new_password sesame",
    ],
)
def test_history_file_omits_every_spelling_of_a_password(tmp_path, monkeypatch, entry):
    path = tmp_path / "history"
    monkeypatch.setenv("TXNDB_HISTORY", str(path))
    _history().store_string(entry)
    assert path.read_text() == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("order", "data", "loaded", "warning"),
    [
        (
            "MDY",
            "03/04/2026,a\n,b\n12/11/2026,c",
            "2026-03-04,a",
            "field 1, such as 03/04/2026, could also be day-first",
        ),
        ("MDY", "03/04/2026,a\n03/13/2026,b", "2026-03-04,a", ""),
        ("MDY", "03/03/2026,a", "2026-03-03,a", ""),
        ("DMY", "03/04/2026,a", "2026-04-03,a", ""),
        ("MDY", "2026-03-04, a\n2026-03-05, b", "2026-03-04, a", "begins with a space"),
        ("MDY", "2026-03-04, a\n2026-03-05,b", "2026-03-04, a", ""),
    ],
)
def test_backslash_copy_warns_about_data_that_may_have_been_misread(run, order, data, loaded, warning):
    Path("visits.csv").write_text(f"day,name\n{data}\n")
    output, messages = run(
        f"BEGIN; SET datestyle = {order}; CREATE TABLE visits (day date, name text);\n"
        "\\copy visits FROM visits.csv (FORMAT csv, HEADER)\nSELECT * FROM visits ORDER BY day LIMIT 1;"
    )
    assert output.splitlines()[-1] == loaded
    assert warning in messages
    assert bool(messages) == bool(warning)


@pytest.mark.parametrize("exists", [False, True])
def test_history_file_is_readable_only_by_its_owner(tmp_path, monkeypatch, exists):
    path = tmp_path / "history"
    if exists:
        path.touch(0o644)
    monkeypatch.setenv("TXNDB_HISTORY", str(path))
    _history().store_string("SELECT 1")
    assert "SELECT 1" in path.read_text()
    assert path.stat().st_mode & 0o777 == 0o600


def test_command_tag_follows_rows_only_if_the_statement_changes_rows(run: Run) -> None:
    _, messages = run(
        "\\pset format table\nSHOW RANGES FROM TABLE people; EXPLAIN SELECT 1;"
        "DELETE FROM parts WHERE false RETURNING kit;"
    )
    assert messages.splitlines()[1:] == ["DELETE 0"]


def test_backslash_h_shows_the_syntax_of_a_statement(run: Run) -> None:
    output, messages = run("\\h create table\n\\h create nonsense")
    assert output.startswith("CREATE TABLE\n") and "FOREIGN KEY" in output
    assert "CREATE TABLESPACE" not in output
    assert 'no help on "create nonsense"' in messages


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.skipif(not shutil.which("psql"), reason="needs psql")
def test_types_and_definitions_are_shown_as_by_psql(node_url: str) -> None:
    schema = """CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (a int, b text); CREATE TABLE t (k int);
        CREATE DOMAIN code AS varchar(3) NOT NULL DEFAULT 'x' CHECK (VALUE <> ''); COMMENT ON TYPE mood IS 'how';
        CREATE VIEW "V" WITH (security_barrier) AS SELECT k FROM t WHERE k > 0 WITH LOCAL CHECK OPTION;
        CREATE MATERIALIZED VIEW m AS SELECT 1; CREATE FUNCTION f(a int, b text) RETURNS int LANGUAGE sql AS '
        SELECT a'"""
    commands = [
        r"\dT",
        r"\dT+",
        r"\dT int",
        r"\dT mood[]",
        r"\dD",
        r"\dD+ c*",
        r"\dm",
        r"\sf f",
        r"\sf+ f(int, text)",
        r'\sv "V"',
        r'\sv+ "V"',
    ]
    with empty_database(node_url, "described") as url, connect(url, autocommit=True) as conn:
        conn.execute(schema)
        output = list[str]()
        runner = Runner(conn, Display("csv", output.append), pytest.fail, dispatch)
        for command in commands:
            dispatch(runner, command)
        psql = ["psql", "-X", "--csv", url, *(f"-c{command}" for command in commands)]
        expected = subprocess.check_output(psql, text=True, timeout=60)
        # Before version 17, psql takes the NOT NULL constraint of a domain for a check.
        assert "".join(output) == expected.replace("NOT NULL CHECK", "CHECK")


@pytest.mark.parametrize(
    ("command", "message"),
    [("\\sf", "is required"), ("\\sf absent", "does not exist"), ("\\sv people", "is not a view")],
)
def test_definition_of_a_wrong_name_is_an_error(run: Run, command: str, message: str) -> None:
    assert message in run(command)[1]


def test_g_and_gx_change_the_output_of_one_statement(run: Run) -> None:
    output, _ = run("SELECT 1 a, 2 b \\gx\n\\g (format=unaligned tuples_only fieldsep=')') out\n\\g")
    assert re.fullmatch(r"-\[ RECORD 1 \]-*\na \| 1\nb \| 2\n.*a,b\n1,2\n", output, re.DOTALL)
    assert Path("out").read_text() == "1)2\n"


def test_gset_stores_exactly_one_row_in_variables(run: Run) -> None:
    assert run('\\set p_c 0\nSELECT 1 a, true "B", NULL c \\gset p_ \\echo :p_a :p_B :p_c') == (
        "1 t :p_c\n",
        "",
    )
    assert "controls the shell" in run('SELECT 1 "ON_ERROR_STOP" \\gset')[1]
    for query, problem in [
        ("SELECT WHERE false", "returned 0"),
        ("VALUES (1), (2)", "returned 2"),
        ("SELECT 1", "invalid variable name"),
    ]:
        output, messages = run(f"{query} \\gset\n\\echo never")
        assert not output and problem in messages


@pytest.mark.slow
def test_listings_show_sizes_and_settings(run: Run) -> None:
    for command in ("\\dt+ people", "\\di+", "\\d+", "\\l+ defaultdb"):
        assert re.search(r",Size.*,\d+ (bytes|kB)", run(command)[0], re.DOTALL), command
    changed, _ = run("SET work_mem = '5MB';\n\\dconfig")
    assert "work_mem,5MB" in changed and "lock_timeout" not in changed
    assert "txndb.compatibility,none" in run("\\dconfig txndb.comp*")[0]
    assert 'DateStyle,"ISO, MDY",string,user' in run("\\dconfig+ datest*")[0]


def test_ef_puts_the_edited_function_in_the_query_buffer(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("editor.py").write_text(
        "import pathlib, sys\n"
        "path = pathlib.Path(sys.argv[2])\n"
        "path.write_text(path.read_text().replace('100', sys.argv[1]))\n"
    )
    monkeypatch.setenv("PSQL_EDITOR", f"{sys.executable} editor.py")
    script = "BEGIN; CREATE FUNCTION line_number() RETURNS int LANGUAGE sql AS 'SELECT 100';\n"
    assert run(script + "\\ef line_number() 1\n\\g\nSELECT line_number();") == ("line_number\n4\n", "")


def test_conditional_ends_a_script_although_errors_do_not(run: Run) -> None:
    output, messages = run(
        "\\set ON_ERROR_STOP off\nSELECT 1 AS a;\n\\if false\nSELECT 2;\n\\endif\nSELECT 3;\n"
    )
    assert (output, messages) == ("a\n1\n", "a.sql:3: \\if is not supported\n")


def test_prompt_skips_a_conditional_up_to_its_end(database: Connection) -> None:
    output = list[str]()
    runner = Runner(database, Display("csv", output.append), lambda _: None, dispatch)
    runner.typed_data = lambda: iter(())
    for line in (
        "\\if :a",
        "SELECT 1;",
        "\\if :b",
        "\\endif",
        "\\else",
        "\\echo 2",
        "SELECT",
        "\\endif",
        "SELECT 3 AS a;",
    ):
        runner.feed(f"{line}\n")
    assert "".join(output) == "a\n3\n"


def test_json_format_keeps_the_digits_of_documents_in_arrays(run: Run) -> None:
    number = "0.12345678901234567890123"
    output, _ = run(
        f"""\\pset format json\nSELECT ARRAY['{{"a": {number}}}', NULL]::jsonb[] b, ARRAY[['{number}']]::json[] j;"""
    )
    assert f'{{"b":[{{"a":{number}}},null],"j":[[{number}]]}}' in output


def test_internal_views_are_listed_although_the_catalog_lacks_them(run: Run) -> None:
    for command in ("dt", "dv"):
        listed, _ = run(f"\\{command} txndb_internal.range*")
        assert "range_load" in listed and "ranges" in listed and "nodes" not in listed
