"""CSV as spreadsheets save it loads, or the error names the cause."""

import pytest

import txndb
from tests.support.sql.copy import Ours
from tests.support.sql.harness import run_async

pytestmark = pytest.mark.slow

CSV = "(FORMAT csv)"
HEADER = "(FORMAT csv, HEADER)"
MATCH = "(FORMAT csv, HEADER match)"
MARK = "\ufeff"


def load(table, options, text):
    """Return the outcome of a COPY, which must be the same however its data is cut into chunks."""

    async def run():
        ours = await Ours.open()
        return [await ours.copy_in(table, options, text.encode(), size) for size in (1000, 1, 5)]

    whole, *others = run_async(run())
    assert others == [whole, whole]
    return whole


@pytest.mark.parametrize(
    ("table", "options", "text", "rows"),
    [
        ("two", CSV, '\n1,x\n\n\n2,"\n\n"\n\n', [("1", "x"), ("2", "\n\n")]),
        ("two", HEADER, "\r\n\r\nA, b\r\n\r\n1,x\r\n\r\n", [("1", "x")]),
        ("two", MATCH, f'{MARK}"a",b\r1,x\r\r', [("1", "x")]),
        ("two (b, a)", HEADER, "b,a\n1,x\n", [("x", "1")]),
        ("two", HEADER, "left,right\n1,x\n,\n", [("1", "x"), (None, None)]),
        ("two", HEADER, "\n1,x\n", [("1", "x")]),
        ("two", HEADER, "a,b\nb,a\na,b\n", [("a", "b"), ("b", "a")]),
        ("two", HEADER, "left,right\n1,x\na,b\n", [("1", "x"), ("a", "b")]),
        ("two", "", "b\ta\n", [("b", "a")]),
        ("one", HEADER, "title\na\n\n", [("a",), (None,)]),
        ("two (b)", CSV, "\n", [(None, None)]),
    ],
)
def test_file_loads(table, options, text, rows):
    assert load(table, options, text) == rows


@pytest.mark.parametrize(
    ("table", "options", "text", "cause", "line"),
    [
        ("two", HEADER, f"{MARK}B,A\n1,x\n", "column list (b, a)", 1),
        ("two (b, a)", "(HEADER)", "a\tb\n1\tx\n", "column list (a, b)", 1),
        ("two", MATCH, "\nb,a\n1,x\n", "column list (b, a)", 2),
        ("two", HEADER, "Sales,\n,\na,b\n1,x\n", "column names are in line 3", 1),
        ("two", HEADER, "Sales,May\nb,a\n1,x\n", "column names are in line 2", 1),
        ("three", MATCH, "Sales\n\nid,a,c\n1,x,y\n", "Remove the title", 1),
        ("three", HEADER, "Sales in May\nNo.,Item,Code\n1,x,y\n", "looks like a title", 2),
        ("three", CSV, "Sales\nid,a,c\n1,x,y\n", "above the header, and use the option HEADER", 1),
        ("three", CSV, "id,a,c\n1,x,y\n", "use the option HEADER", 1),
        ("three", CSV, f"{MARK}1,x,y\n", "byte order mark", 1),
        ("three", HEADER, "id;a;c\n1;x;y\n", "DELIMITER ';'", 2),
        ("two", HEADER, "a,b,\n1,x,\n", "Field 3 of the header line names no column", 2),
        ("three", HEADER, "a,id\nx,1\n", "column list (a, id)", 2),
        ("three", HEADER, "id,a,c\n\n1,x,y\n\n,,\n", "empty row of a spreadsheet", 5),
        ("three", CSV, "\n" * 12 + '1,"x\n",y\n\n\n1,x,y\n\n', "duplicate key", 17),
        ("three", CSV, "1,x,y\n\n\n2\n\n", "missing data", 4),
        ("two", "", "1\tx\n\n", "missing data", 2),
    ],
)
def test_error_names_the_cause_and_the_line(table, options, text, cause, line):
    _, message, _, hint, context = load(table, options, text)
    assert cause in f"{message} {hint}"
    assert context.split("line ")[1].replace(":", ",").split(",")[0] == str(line)


@pytest.mark.quick
def test_lines_are_counted_across_batches():
    text = "".join(f"{number},x,y\n\n" for number in range(2500)) + "2500,bad,y\n"

    async def run():
        return await (await Ours.open()).copy_in("three", CSV, text.encode())

    assert run_async(run())[4] == 'COPY three, line 5001: "2500,bad,y"'


@pytest.mark.parametrize(
    ("options", "text", "warning"),
    [
        (HEADER, "Last name,Given name\nx,y\n", 'field 1 has the header "last_name"'),
        (HEADER, "Old,New\nfirst_name,last_name\n", "column names are in line 2"),
        (CSV, "first_name,last_name\n", "read as a row"),
        (CSV, f"{MARK}x,y\n", "byte order mark"),
    ],
)
def test_driver_gets_a_warning_for_a_file_that_postgresql_loads_too(options, text, warning):
    with txndb.connect(autocommit=True) as connection:
        connection.execute("CREATE TABLE people (first_name text, last_name text)")
        with connection.cursor().copy(f"COPY people FROM STDIN {options}") as copy:
            copy.write(text)
        assert [warning in str(notice) for notice in connection.notices] == [True]
        assert connection.execute("SELECT count(*) FROM people").fetchall() == [(1,)]
