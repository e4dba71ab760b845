"""Each version of psql that distributions ship can describe every kind of object, and can send inline data."""

import re
import subprocess

import psycopg
import pytest

from tests.support.postgres.server import find_postgres, not_installed
from tests.support.sql.dumps import SCRIPTS
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.live_postgres]

VERSIONS = [14, 15, 16, 17, 18]
FURTHER_COMMANDS = r"""\d *.*
\d+ public.*
\dfa
\dfn+ public.*
\dfp
\dft+ public.*
\dfw
\df * integer
\do + integer integer
\dPi+
\dPtn+
\dF+ english
\dFp+ default
\dx+ *
\drds * *
\lo_list
\sf+ public.z_double
\sv+ public.psql_view
\conninfo
SELECT 1 AS one \gdesc
"""


@pytest.fixture(scope="module", params=VERSIONS)
def program(request):
    if (directory := find_postgres(request.param)) is None:
        pytest.skip(not_installed(request.param))
    return directory / "psql"


def psql(program, url, script):
    done = subprocess.run([program, "-XAtq", url], input=script.encode(), capture_output=True, check=True)
    return done.stdout.decode(), done.stderr.decode()


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("psql"), 1) as cluster:
        yield cluster.nodes[0].url


def test_every_describing_command_works(program, url):
    with psycopg.connect(url) as conn:
        is_empty = conn.execute("SELECT to_regclass('psql_view') IS NULL").fetchone()[0]
    if is_empty:
        script = SCRIPTS[18].decode() + "\nCREATE VIEW public.psql_view AS SELECT 1;"
        assert "ERROR" not in psql(program, url, script)[1]
    help_text = subprocess.run(
        [program, "--help=commands"], capture_output=True, text=True, check=True
    ).stdout
    described = re.findall(r"^  (\\(?:d\w*|l|z))(?=[ \[])((?:\[\w*\+?\])*)", help_text, re.MULTILINE)
    assert len(described) > 45
    commands = [
        name + system + details
        for name, options in described
        for system in {"", "S" * ("S" in options)}
        for details in {"", "+" * ("+" in options)}
    ]
    output, messages = psql(program, url, "\n".join([*sorted(set(commands)), FURTHER_COMMANDS]))
    assert [line for line in messages.splitlines() if not line.startswith("Did not find any")] == []
    assert "defaultdb|root|UTF8" in output and "pg_c_utf8" in output


@pytest.mark.parametrize("command", ["COPY inline FROM STDIN (FORMAT csv);", r"\copy inline FROM STDIN csv"])
@pytest.mark.parametrize(("columns", "row"), [("a text", "x"), ("a text, b text", "x,y")])
def test_inline_csv_data_ends_at_its_marker(program, url, command, columns, row):
    script = f"CREATE TEMP TABLE inline ({columns});\n{command}\n{row}\n\\.\nTABLE inline;"
    assert psql(program, url, script)[0] == row.replace(",", "|") + "\n"
