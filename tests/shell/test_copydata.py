"""`txndb sql -e "COPY … FROM STDIN" < file` with various encodings, line endings and delimiters."""

from __future__ import annotations

import pytest
from click.testing import CliRunner, Result

from txndb.shell.cli import main

TEXT = 'id,name\n1,Zoë\n2,"two\nlines"\n3,€\n'
EXPECTED_OUTPUT = TEXT + "4,\n"


def load(data: bytes, options: str = "FORMAT csv, HEADER match") -> Result:
    """Load `data` into a table by piping it to COPY FROM STDIN in `txndb sql :memory:`, and return the command's
    result.

    The command then inserts the row (4, NULL) and prints the whole table as CSV.
    """
    statements = (
        "CREATE TABLE t (id int PRIMARY KEY, name text)",
        f"COPY t FROM STDIN ({options})",
        "INSERT INTO t VALUES (4, NULL)",
        "SELECT * FROM t ORDER BY id",
    )
    arguments = [part for statement in statements for part in ("-e", statement)]
    return CliRunner().invoke(main, ["sql", ":memory:", "--format", "csv", *arguments], input=data)


@pytest.mark.slow
@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        b"\xfe\xff" + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-32"),
        TEXT.replace("\n", "\r\n").replace("two\r\n", "two\n").encode("utf-16"),
    ],
    ids=["plain", "utf-8 mark", "utf-16", "utf-16 big-endian", "utf-32", "utf-16 from Windows"],
)
def test_files_with_a_byte_order_mark_load_like_plain_utf8(data: bytes) -> None:
    result = load(data)
    assert (result.exit_code, result.stdout) == (0, EXPECTED_OUTPUT)


def test_windows_1252_data_requires_the_encoding_option() -> None:
    data = TEXT.encode("cp1252")
    assert load(data, "FORMAT csv, HEADER, ENCODING 'WIN1252'").stdout == EXPECTED_OUTPUT
    refused = load(data)
    assert refused.exit_code == 1
    assert refused.stderr.splitlines() == [
        'ERROR:  invalid byte sequence for encoding "UTF8": 0xeb 0x0a 0x32',
        "HINT:  If the data is not UTF-8, specify its encoding: COPY … WITH (ENCODING 'WIN1252').",
        "CONTEXT:  COPY t, line 2",
        "SQLSTATE: 22021",
    ]


@pytest.mark.parametrize(
    ("data", "options", "message"),
    [
        (TEXT.encode("utf-16-le"), "FORMAT csv", "the data looks like UTF-16 text without a byte-order mark"),
        (
            TEXT.encode("utf-16"),
            "FORMAT csv, ENCODING 'LATIN1'",
            "the file's byte-order mark indicates UTF-16, but the COPY statement specifies ENCODING LATIN1",
        ),
        (
            b"\xff\xfea\0b",
            "FORMAT csv",
            "the data is marked as UTF-16 text, but is not valid in that encoding",
        ),
    ],
)
def test_wrong_or_missing_byte_order_mark_gives_a_specific_error(
    data: bytes, options: str, message: str
) -> None:
    refused = load(data, options)
    assert refused.exit_code == 1
    assert refused.stderr.splitlines()[0] == f"ERROR:  {message}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "options", "hint"),
    [
        ("id;name\r\n1;a,b\r\n2;c\r\n", "FORMAT csv, HEADER", "semicolons: use (FORMAT csv, DELIMITER ';')."),
        ('1\t"a\nb"\n2\tc\n', "FORMAT csv", "tabs: use (FORMAT csv, DELIMITER E'\\t')."),
        ("id|name\n1|a\n", "FORMAT csv, HEADER match", "pipes: use (FORMAT csv, DELIMITER '|')."),
        ("1,a\n2,b\n", "FORMAT text", "commas: use (FORMAT csv)."),
        ("1,a\n2,b\n", "FORMAT csv, DELIMITER ';'", "commas: use (FORMAT csv)."),
        ("1;" + "a" * 40_000 + "\n2;" + "b" * 20_000 + "\n" + "3" * 9_000, "FORMAT csv", "DELIMITER ';')."),
        ("x,a;b;c\n", "FORMAT csv", None),
        ("1;a\n2\n", "FORMAT csv, DELIMITER ';'", None),
    ],
    ids=lambda value: str(value)[:20],
)
def test_copy_with_the_wrong_delimiter_suggests_the_delimiter_found_in_the_data(
    data: str, options: str, hint: str | None
) -> None:
    refused = load(data.encode(), options)
    assert refused.exit_code == 1
    assert f"{hint}\n" in refused.stderr if hint else "HINT" not in refused.stderr
