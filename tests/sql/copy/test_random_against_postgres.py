"""COPY gives the same rows, output and errors as PostgreSQL 15 for random data and options.

Line numbers in errors are known to differ. txndb reports the line of the file. PostgreSQL does not count a line break
inside a quoted field of the first record, or an LF inside a quoted field of a CRLF file.
"""

from __future__ import annotations

import re
from random import Random

import pytest

from tests.support.postgres.records import Records
from tests.support.sql.copy import Ours, Outcome, recorded_copy_in, recorded_copy_out
from tests.support.sql.harness import run_async

READS = 600
WRITES = 150
EMPTY_LINE_ERROR = ("22P04", 'missing data for column "b"', "", "", 'COPY two, line : ""')

NOISE = (
    b"\n",
    b"\n",
    b"\r\n",
    b"\r",
    b"\t",
    b"\t",
    b",",
    b",",
    b";",
    b'"',
    b'"',
    b'""',
    b"'",
    b"\\",
    b"\\",
    b"\\N",
    b"\\.",
    b"\\x",
    b"\\303\\251",
    b"\\xe2\\x82",
    b"N",
    b"a",
    b"1",
    b"7",
    b"f",
    b" ",
    b"\xc3\xa9",
    b"\xe2\x82\xac",
    b"\xe9",
    b"\0",
)
WORDS = (
    "a",
    "1",
    "7",
    "-5",
    "2.50",
    "\\N",
    "NIL",
    "",
    "é",
    "€",
    "\\.",
    "x,y",
    'q"q',
    "l\nl",
    "r\rr",
    "\t",
    "\\",
    ";",
    "'",
)


def _text(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


def random_options(random: Random, *, writing: bool) -> str:
    """Return random COPY options, which are sometimes incompatible with each other."""
    csv = random.random() < 0.6
    chosen = [f"FORMAT {'csv' if csv else 'text'}"]
    if random.random() < 0.3:
        chosen.append(f"DELIMITER {_text(random.choice(';|,~ N'))}")
    if random.random() < 0.3:
        chosen.append(f"NULL {_text(random.choice(['', 'NIL', 'a', '1', 'é', chr(92) + 'N']))}")
    if random.random() < 0.2:
        chosen.append(random.choice(["HEADER", "HEADER" if writing else "HEADER match"]))
    if random.random() < 0.3:
        chosen.append(f"ENCODING {_text(random.choice(['LATIN1', 'win1252', 'iso-8859-15', 'UTF8']))}")
    if csv and random.random() < 0.3:
        chosen.append(f"QUOTE {_text(random.choice(chr(39) + '~a'))}")
    if csv and random.random() < 0.4:
        chosen.append(f"ESCAPE {_text(random.choice(chr(92) + chr(39) + ',~'))}")
    if csv and random.random() < 0.3:
        force = ["FORCE_QUOTE *", "FORCE_QUOTE (a)"] if writing else ["FORCE_NULL (a)", "FORCE_NOT_NULL (a)"]
        chosen.append(random.choice(force))
    return f"({', '.join(chosen)})"


def without_line(outcome: Outcome | bytes | tuple[str, ...]) -> Outcome | bytes | tuple[str, ...]:
    if isinstance(outcome, tuple):
        return tuple(re.sub(r"^(COPY \w+, line )\d+", r"\1", part) for part in outcome)
    return outcome


@pytest.mark.slow
def test_copy_from_matches_postgres_on_random_input(postgres_records: Records) -> None:
    random = Random(5)
    cases = []
    piece_sizes = []
    for _ in range(READS):
        data = b"".join(random.choices(NOISE, k=random.randrange(1, 14)))
        if random.random() < 0.7:  # Most inputs should be valid UTF-8.
            data = data.replace(b"\0", b"").replace(b"\xe9", b"")
        # If one byte causes two errors, either may be reported.
        data = re.sub(rb"(\\\.|\r)[\0\xe9]+", rb"\1", data)
        options = random_options(random, writing=False)
        cases.append((random.choice(("one", "three (a)", "two")), options, data))
        piece_sizes.append(random.choice((1, 2, 5, 1000)))
    outcomes = recorded_copy_in(postgres_records, "text_in", cases)

    async def run() -> None:
        ours = await Ours.open()
        for case, piece_size, expected in zip(cases, piece_sizes, outcomes, strict=True):
            found = await ours.copy_in(*case, piece_size)
            if "data follows the end-of-copy marker" in found:  # PostgreSQL ignores that data.
                assert re.search(rb"(^|[\r\n])\\\.[\r\n]+[^\r\n]", case[2]), case
            elif "csv" in case[1] and without_line(expected) == EMPTY_LINE_ERROR:  # txndb skips that line.
                assert without_line(found) != EMPTY_LINE_ERROR, case
            else:
                assert without_line(found) == without_line(expected), case

    run_async(run())


def test_copy_to_matches_postgres_on_random_rows(postgres_records: Records) -> None:
    random = Random(6)
    cases = []
    for _ in range(WRITES):
        rows = [["".join(random.choices(WORDS, k=random.randrange(3))) for _ in range(2)] for _ in range(4)]
        cells = ["NULL" if random.random() < 0.1 else _text(cell) for row in rows for cell in row]
        pairs = ", ".join(f"({a}, {b})" for a, b in zip(cells[::2], cells[1::2], strict=True))
        columns = random.choice(("a, b", "a"))
        cases.append(
            (f"SELECT {columns} FROM (VALUES {pairs}) AS v (a, b)", random_options(random, writing=True))
        )
    outputs = recorded_copy_out(postgres_records, "text_out", cases)

    async def run() -> None:
        ours = await Ours.open()
        for case, expected in zip(cases, outputs, strict=True):
            assert await ours.copy_out(*case) == expected, case

    run_async(run())
