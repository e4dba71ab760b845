"""The output of COPY TO. The expected bytes come from PostgreSQL."""

from __future__ import annotations

from tests.support.sql.copy import Ours
from tests.support.sql.harness import run_async

ROWS = r"""(1, E'a\tb\\c\nd', ''), (2, 'x,y', NULL), (3, '"q"', E'\\.'), (4, 'é', 'NIL')"""
MIXED = f'SELECT * FROM (VALUES {ROWS}) AS v (n, "b~", c)'
CASES = [
    (MIXED, "", b'1\ta\\tb\\\\c\\nd\t\n2\tx,y\t\\N\n3\t"q"\t\\\\.\n4\t\xc3\xa9\tNIL\n'),
    (
        MIXED,
        "(HEADER, DELIMITER ',')",
        b'n,b~,c\n1,a\\tb\\\\c\\nd,\n2,x\\,y,\\N\n3,"q",\\\\.\n4,\xc3\xa9,NIL\n',
    ),
    (MIXED, "(NULL 'NIL', DELIMITER '~')", b'1~a\\tb\\\\c\\nd~\n2~x,y~NIL\n3~"q"~\\\\.\n4~\xc3\xa9~NIL\n'),
    (MIXED, "(FORMAT csv, HEADER)", b'n,b~,c\n1,"a\tb\\c\nd",""\n2,"x,y",\n3,"""q""",\\.\n4,\xc3\xa9,NIL\n'),
    (
        MIXED,
        "(FORMAT csv, HEADER, FORCE_QUOTE (c))",
        b'n,b~,c\n1,"a\tb\\c\nd",""\n2,"x,y",\n3,"""q""","\\."\n4,\xc3\xa9,"NIL"\n',
    ),
    (
        MIXED,
        "(FORMAT csv, HEADER, FORCE_QUOTE *, NULL 'NIL')",
        b'n,b~,c\n"1","a\tb\\c\nd",""\n"2","x,y",NIL\n"3","""q""","\\."\n"4","\xc3\xa9","NIL"\n',
    ),
    (
        MIXED,
        "(FORMAT csv, QUOTE '~', ESCAPE '\\', HEADER)",
        b'n,~b\\~~,c\n1,~a\tb\\\\c\nd~,~~\n2,~x,y~,\n3,"q",\\.\n4,\xc3\xa9,NIL\n',
    ),
    (MIXED, "(FORMAT csv, ENCODING 'LATIN1')", b'1,"a\tb\\c\nd",""\n2,"x,y",\n3,"""q""",\\.\n4,\xe9,NIL\n'),
    (
        MIXED,
        "(ENCODING 'ISO-8859-5')",
        (
            "22P05",
            'character with byte sequence 0xc3 0xa9 in encoding "UTF8" has no equivalent in encoding "ISO_8859_5"',
            "",
            "",
            "",
        ),
    ),
    ("SELECT '\\.'", "(FORMAT csv)", b'"\\."\n'),
]


def test_copy_to_gives_the_expected_bytes_or_error() -> None:
    async def run() -> list[object]:
        ours = await Ours.open()
        return [(query, options, await ours.copy_out(query, options)) for query, options, _ in CASES]

    assert run_async(run()) == CASES
