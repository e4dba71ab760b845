"""Parsing of COPY FROM input.

The expected results come from PostgreSQL, except that line numbers in errors count every line break inside quotes,
and that the end marker ends CSV data if nothing follows it, and may not be followed by data in the text format.
"""

from __future__ import annotations

import pytest

from tests.support.sql.copy import Ours, Outcome
from tests.support.sql.harness import Database, run_async

pytestmark = pytest.mark.slow

NOT_ALONE = "end-of-copy marker is not alone on its line"
TRAILER_HINT = r'Remove the line "\." or all that follows it. Write "\\." for such a value.'
CASES: list[tuple[str, str, bytes, Outcome]] = [
    ("one", "", b"abc\\.\n", ("22P04", NOT_ALONE, "", "", "COPY one, line 1")),
    ("one", "", b"a\nC:\\.\nb\n", ("22P04", NOT_ALONE, "", "", "COPY one, line 2")),
    ("one", "", b"a\n\\.\n\n\n", [("a",)]),
    (
        "one",
        "",
        b"a\n\\.\nb\n",
        ("22P04", "data follows the end-of-copy marker", "", TRAILER_HINT, "COPY one, line 2"),
    ),
    (
        "one",
        "",
        b"\\.\n\nb",
        ("22P04", "data follows the end-of-copy marker", "", TRAILER_HINT, "COPY one, line 1"),
    ),
    ("one", "", b"abc\\.", ("22P04", NOT_ALONE, "", "", "COPY one, line 1")),
    ("one", "", b"\\.", ("22P04", NOT_ALONE, "", "", "COPY one, line 1")),
    ("one", "", b"abc\n\\.", ("22P04", NOT_ALONE, "", "", "COPY one, line 2")),
    (
        "one",
        "",
        b"abc\n\\.\r\n",
        ("22P04", "end-of-copy marker does not match previous newline style", "", "", "COPY one, line 2"),
    ),
    (
        "one",
        "",
        b"a\r\nb\n",
        ("22P04", "literal newline found in data", "", 'Use "\\n" to represent newline.', "COPY one, line 2"),
    ),
    (
        "one",
        "",
        b"a\r\nb\rc\r\n",
        (
            "22P04",
            "literal carriage return found in data",
            "",
            'Use "\\r" to represent carriage return.',
            "COPY one, line 2",
        ),
    ),
    (
        "one",
        "",
        b"a\nb\rc\n",
        (
            "22P04",
            "literal carriage return found in data",
            "",
            'Use "\\r" to represent carriage return.',
            "COPY one, line 2",
        ),
    ),
    (
        "one",
        "",
        b"a\rb\nc",
        ("22P04", "literal newline found in data", "", 'Use "\\n" to represent newline.', "COPY one, line 2"),
    ),
    ("one", "", b"a\\\nb\nc\n", [("a\nb",), ("c",)]),
    ("one", "", b"a\\\r\nb\n", [("a\r",), ("b",)]),
    ("one", "", b"abc\\", [("abc",)]),
    ("one", "", b"\\N\\", [(None,)]),
    ("one", "", b"a\nb\\.c\n", ("22P04", NOT_ALONE, "", "", "COPY one, line 2")),
    (
        "one",
        "",
        b"a\r\n\\.\n",
        ("22P04", "end-of-copy marker does not match previous newline style", "", "", "COPY one, line 2"),
    ),
    ("one", "", b"a\r\n\\.\r\n", [("a",)]),
    ("one", "", b"a\r\n\\.", ("22P04", NOT_ALONE, "", "", "COPY one, line 2")),
    ("one", "", b"a\r\n\\.\r", ("22P04", NOT_ALONE, "", "", "COPY one, line 2")),
    ("one", "", b"\n\n", [("",), ("",)]),
    (
        "one",
        "",
        b"\xe9\n1",
        ("22021", 'invalid byte sequence for encoding "UTF8": 0xe9 0x0a 0x31', "", "", "COPY one, line 1"),
    ),
    (
        "one",
        "",
        b"a\n\xc3\nb\n",
        ("22021", 'invalid byte sequence for encoding "UTF8": 0xc3 0x0a', "", "", "COPY one, line 2"),
    ),
    (
        "one",
        "",
        b"a\x00b\n",
        ("22021", 'invalid byte sequence for encoding "UTF8": 0x00', "", "", "COPY one, line 1"),
    ),
    (
        "one",
        "",
        b"\\x41\\x4g\\0\n",
        (
            "22021",
            'invalid byte sequence for encoding "UTF8": 0x00',
            "",
            "",
            'COPY one, line 1: "\\x41\\x4g\\0"',
        ),
    ),
    (
        "one",
        "",
        b"\\xC3\n",
        ("22021", 'invalid byte sequence for encoding "UTF8": 0xc3', "", "", 'COPY one, line 1: "\\xC3"'),
    ),
    (
        "one",
        "",
        b"\\xC3\\n\n",
        (
            "22021",
            'invalid byte sequence for encoding "UTF8": 0xc3 0x0a',
            "",
            "",
            'COPY one, line 1: "\\xC3\\n"',
        ),
    ),
    (
        "one",
        "",
        b"a\\xe2\\x82b\n",
        (
            "22021",
            'invalid byte sequence for encoding "UTF8": 0xe2 0x82 0x62',
            "",
            "",
            'COPY one, line 1: "a\\xe2\\x82b"',
        ),
    ),
    ("one", "", b"a\r", [("a",)]),
    ("one", "", b"a\r\\.\r", [("a",)]),
    (
        "one",
        "",
        b"a\r\\.\n",
        ("22P04", "end-of-copy marker does not match previous newline style", "", "", "COPY one, line 2"),
    ),
    ("one", "", b"\xef\xbb\xbfx\n", [("\ufeffx",)]),
    ("one", "csv", b"a\n\\.\nb\n", [("\\.",), ("a",), ("b",)]),
    ("one", "csv", b"a\n\\.\n", [("a",)]),
    ("one", "csv", b"a\r\n\\.\r\n", [("a",)]),
    ("one", "csv", b"a\r\\.\r", [("a",)]),
    ("one", "csv", b"\\.\n\\.\n", [("\\.",)]),
    ("one", "csv header", b"\\.\n", []),
    ("three", "csv", b"1,a,b\n\\.\n", [("1", "a", "b")]),
    ("one", "csv", b"\\.", [("\\.",)]),
    ("one", "csv", b"\\.x\n", [("\\.x",)]),
    ("one", "csv", b"a\r\n\\.\r\nb", [("\\.",), ("a",), ("b",)]),
    (
        "one",
        "csv",
        b"a\r\n\\.\n",
        (
            "22P04",
            "unquoted newline found in data",
            "",
            "Use quoted CSV field to represent newline.",
            "COPY one, line 2",
        ),
    ),
    ("one", "csv", b"a\r\n\\.", [("\\.",), ("a",)]),
    (
        "one",
        "csv",
        b"a\n\\.\r\n",
        (
            "22P04",
            "unquoted carriage return found in data",
            "",
            "Use quoted CSV field to represent carriage return.",
            "COPY one, line 2",
        ),
    ),
    ("one", "csv", b'"a\n\\.\nb"\n', [("a\n\\.\nb",)]),
    ("one", "csv", b'"\\."\n', [("\\.",)]),
    (
        "one",
        "csv",
        b'a\r\n"b\nc"\r\nd\n',
        (
            "22P04",
            "unquoted newline found in data",
            "",
            "Use quoted CSV field to represent newline.",
            "COPY one, line 4",
        ),
    ),
    (
        "one",
        "csv",
        b'a\n"b\rc"\nd\re\n',
        (
            "22P04",
            "unquoted carriage return found in data",
            "",
            "Use quoted CSV field to represent carriage return.",
            "COPY one, line 3",
        ),
    ),
    ("one", "csv", b'"a\nb"\r\nc\r\n', [("a\nb",), ("c",)]),
    ("one", "csv", b'"abc', ("22P04", "unterminated CSV quoted field", "", "", 'COPY one, line 1: ""abc"')),
    (
        "one",
        "csv",
        b'a\n"abc\nd\n',
        ("22P04", "unterminated CSV quoted field", "", "", 'COPY one, line 4: ""abc\nd\n"'),
    ),
    ("one", "csv", b'a"b"c\n', [("abc",)]),
    ("one", "csv", b'"a"b"c"\n', [("abc",)]),
    ("one", "csv", b'"a""b"\n', [('a"b',)]),
    ("one", "csv", b'""\n\n', [("",), (None,)]),
    ("one", "csv", b'"a" \n', [("a ",)]),
    ("one", "csv", b"a\n\\", [("\\",), ("a",)]),
    (
        "one",
        "csv",
        b'a\n"\xe9"\n',
        ("22021", 'invalid byte sequence for encoding "UTF8": 0xe9 0x22 0x0a', "", "", "COPY one, line 2"),
    ),
    (
        "one",
        "csv escape '\\'",
        b'"a\\"b"\n"c\\\\"\n"d\\e"\n"f""g"\n',
        [('a"b',), ("c\\",), ("d\\e",), ("fg",)],
    ),
    ("one", "csv escape '\\'", b'\\"a"\n', [("\\a",)]),
    (
        "one",
        "csv escape '\\'",
        b'\\"\n',
        ("22P04", "unterminated CSV quoted field", "", "", 'COPY one, line 2: "\\"\n"'),
    ),
    (
        "one",
        "(encoding 'latin1')",
        b"\xe9\n\\xe9\n",
        ("22021", 'invalid byte sequence for encoding "UTF8": 0xe9', "", "", 'COPY one, line 2: "\\xe9"'),
    ),
    ("one", "(encoding 'latin1')", b"\xe9\\xc3\\xa9\n", [("éé",)]),
    (
        "one",
        "(encoding 'win1252')",
        b"a\n\x80\x81\n",
        (
            "22P05",
            'character with byte sequence 0x81 in encoding "WIN1252" has no equivalent in encoding "UTF8"',
            "",
            "",
            "COPY one, line 2",
        ),
    ),
    (
        "one",
        "(encoding 'latin1')",
        b"a\x00\n",
        ("22021", 'invalid byte sequence for encoding "LATIN1": 0x00', "", "", "COPY one, line 1"),
    ),
    (
        "one",
        "(header match)",
        b"A\n",
        (
            "22P04",
            'column name mismatch in header line field 1: got "A", expected "a"',
            "",
            "",
            'COPY one, line 1: "A"',
        ),
    ),
    (
        "one",
        "(header match)",
        b"\\N\n",
        (
            "22P04",
            'column name mismatch in header line field 1: got null value ("\\N"), expected "a"',
            "",
            "",
            'COPY one, line 1: "\\N"',
        ),
    ),
    (
        "one",
        "(header match, format csv)",
        b"\n",
        (
            "22P04",
            'column name mismatch in header line field 1: got null value (""), expected "a"',
            "",
            "",
            'COPY one, line 1: ""',
        ),
    ),
    ("one", "(header match, format csv)", b'"a"\n1', [("1",)]),
    (
        "one",
        "(header match, format csv)",
        b"a,b\n1",
        (
            "22P04",
            "wrong number of fields in header line: got 2, expected 1",
            "",
            "",
            'COPY one, line 1: "a,b"',
        ),
    ),
    ("one", "(null 'NIL', format csv)", b'NIL\n"NIL"\n', [("NIL",), (None,)]),
    ("one", "(null 'NIL', format csv, force_null (a))", b'NIL\n"NIL"\n', [(None,), (None,)]),
    ("one", "(null 'NIL', format csv, force_not_null (a))", b'NIL\n"NIL"\n', [("NIL",), ("NIL",)]),
    (
        "one",
        "(null 'NIL', format csv, force_not_null (a), force_null (a))",
        b'NIL\n"NIL"\n',
        [("NIL",), (None,)],
    ),
    (
        "three",
        "",
        b"1\tb\tc\nx\ty\n",
        ("22P02", 'invalid input syntax for type integer: "x"', "", "", 'COPY three, line 2, column id: "x"'),
    ),
    ("three", "", b"1\tb\n", ("22P04", 'missing data for column "c"', "", "", 'COPY three, line 1: "1\tb"')),
    (
        "three",
        "",
        b"1\tb\tcdef\n",
        (
            "22001",
            "value too long for type character varying(3)",
            "",
            "",
            'COPY three, line 1, column c: "cdef"',
        ),
    ),
    (
        "three",
        "",
        b"1\t\\N\tc\n",
        (
            "23502",
            'null value in column "a" of relation "three" violates not-null constraint',
            "Failing row contains (1, null, c).",
            "",
            'COPY three, line 1: "1\t\\N\tc"',
        ),
    ),
    (
        "three",
        "",
        b"1\tbad\tc\n",
        (
            "23514",
            'new row for relation "three" violates check constraint "three_a_check"',
            "Failing row contains (1, bad, c).",
            "",
            'COPY three, line 1: "1\tbad\tc"',
        ),
    ),
    (
        "three",
        "",
        b"1\tb\tc\n1\tb\td\n",
        (
            "23505",
            'duplicate key value violates unique constraint "three_pkey"',
            "Key (id)=(1) already exists.",
            "",
            "COPY three, line 2",
        ),
    ),
    (
        "three",
        "",
        b"1\tb\tc\td\n",
        ("22P04", "extra data after last expected column", "", "", 'COPY three, line 1: "1\tb\tc\td"'),
    ),
    (
        "three",
        "",
        b"\\N\ta\tb\n",
        (
            "23502",
            'null value in column "id" of relation "three" violates not-null constraint',
            "Failing row contains (null, a, b).",
            "",
            'COPY three, line 1: "\\N\ta\tb"',
        ),
    ),
    (
        "three",
        "",
        b"1\ta\\.\n",
        ("22P04", NOT_ALONE, "", "", "COPY three, line 1"),
    ),
    ("three", "", b"", []),
    (
        "three",
        "",
        b"\n",
        ("22P02", 'invalid input syntax for type integer: ""', "", "", 'COPY three, line 1, column id: ""'),
    ),
    (
        "three",
        "csv",
        b'1,"a\nb",c\n2,"x\ny",defg\n',
        (
            "22001",
            "value too long for type character varying(3)",
            "",
            "",
            'COPY three, line 4, column c: "defg"',
        ),
    ),
    (
        "three",
        "csv",
        b'1,a,c\n2,"x\ny",defg\n',
        (
            "22001",
            "value too long for type character varying(3)",
            "",
            "",
            'COPY three, line 3, column c: "defg"',
        ),
    ),
    (
        "three",
        "csv",
        b'1,a,c\r\n2,"x\ny",de\r\n3,"x\r\ny",defg\r\n',
        (
            "22001",
            "value too long for type character varying(3)",
            "",
            "",
            'COPY three, line 5, column c: "defg"',
        ),
    ),
    (
        "three",
        "csv header",
        b'i,a,c\n2,"x\ny",defg\n',
        (
            "22001",
            "value too long for type character varying(3)",
            "",
            "",
            'COPY three, line 3, column c: "defg"',
        ),
    ),
    (
        "three",
        "csv",
        b'9999999999,"a,\n',
        ("22P04", "unterminated CSV quoted field", "", "", 'COPY three, line 2: "9999999999,"a,\n"'),
    ),
]


def test_copy_from_gives_the_expected_rows_or_error() -> None:
    """Each COPY input is sent repeatedly, once for every chunk size, so that a chunk boundary falls on every byte."""

    async def run() -> list[object]:
        ours = await Ours.open()
        different: list[object] = []
        for table, options, data, expected in CASES:
            for piece in range(1, len(data) + 2):
                found = await ours.copy_in(table, options, data, piece)
                if found != expected:
                    different.append((table, options, data, piece, expected, found))
                    break
        return different

    assert run_async(run()) == []


@pytest.mark.quick
@pytest.mark.parametrize("options", ["(FORMAT csv)", "(FORMAT text)"])
def test_copy_from_accepts_carriage_returns_as_line_endings(options: str) -> None:
    async def run() -> Outcome:
        return await (await Ours.open()).copy_in("one", options, b"a\rb\rc\r")

    assert run_async(run()) == [("a",), ("b",), ("c",)]


def test_parsing_a_quoted_csv_field_of_many_lines_takes_linear_time() -> None:
    """A 2 MB quoted field of 40,000 lines must parse quickly.

    The test measures no time: a parser that rescanned the field from its start for each line or input chunk would run
    for more than an hour.
    """
    line = b"line of a report that nobody will read to its end\n"
    body = line * 40_000

    async def run() -> Outcome:
        return await (await Ours.open()).copy_in("one", "(FORMAT csv)", b'"' + body + b'"\n', piece=4096)

    (row,) = run_async(run())
    assert row == (body.decode(),)


def test_copy_error_after_the_first_batch_of_rows_reports_the_correct_line_number() -> None:
    rows = [b"%d\tx\ty\n" % number for number in range(2500)]
    rows[2100] = b"2100\t\\N\ty\n"

    async def run() -> tuple[Outcome, Outcome]:
        ours = await Ours.open()
        null = await ours.copy_in("three", "", b"".join(rows), piece=1000)
        rows[2100] = b"7\tx\ty\n"
        return null, await ours.copy_in("three", "", b"".join(rows))

    null, double = run_async(run())
    assert (null[0], null[4]) == ("23502", 'COPY three, line 2101: "2100\t\\N\ty"')
    assert (double[0], double[4]) == ("23505", "COPY three, line 2101")


@pytest.mark.parametrize(
    ("columns", "data", "warns"),
    [("a", b"x\n\\.\n", True), ("a", b'x\n"\\."\n', False), ("a, b", b"x,y\n\\.\n", False)],
)
def test_a_last_line_of_csv_that_could_be_a_row_is_not_dropped_silently(columns, data, warns) -> None:
    async def run() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (a text, b text)")
        result = await session.execute(f"COPY t ({columns}) FROM STDIN (FORMAT csv)")
        await result.copy.write(data)
        await result.copy.finish()
        assert ["end-of-copy marker" in one.message for one in session.notices.take(2**20)] == [True] * warns

    run_async(run())
