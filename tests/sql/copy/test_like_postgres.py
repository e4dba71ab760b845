"""COPY against PostgreSQL 15 on random data and options: the same rows, the same bytes, the same errors.

Known to differ: the line an error tells. Ours is that of the file; PostgreSQL does not count a line break in a quoted
field of the first record, nor an LF in one of a file whose lines end in CRLF.
"""

from __future__ import annotations

import re
from random import Random

from tests.support.sql.copy import Ours, Outcome, Postgres
from tests.support.sql.harness import run_async

READS = 600
WRITES = 150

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


def options_of(random: Random, *, writing: bool) -> str:
    """Options of one COPY, sometimes some that do not go together."""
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


def test_reading(postgres_url: str) -> None:
    async def run() -> list[object]:
        ours, postgres = await Ours.open(), Postgres(postgres_url)
        random = Random(5)
        different = []
        for _ in range(READS):
            data = b"".join(random.choices(NOISE, k=random.randrange(1, 14)))
            if random.random() < 0.7:  # more of it gets through
                data = data.replace(b"\0", b"").replace(b"\xe9", b"")
            # which of two errors is told first, where one wrong byte is both, is nobody's concern
            data = re.sub(rb"(\\\.|\r)[\0\xe9]+", rb"\1", data)
            options = options_of(random, writing=False)
            table = random.choice(("one", "three (a)", "two"))
            expected = await postgres.copy_in(table, options, data)
            found = await ours.copy_in(table, options, data, random.choice((1, 2, 5, 1000)))
            if without_line(found) != without_line(expected):
                different.append((table, options, data, expected, found))
        return different

    assert run_async(run()) == []


def test_writing(postgres_url: str) -> None:
    async def run() -> list[object]:
        ours, postgres = await Ours.open(), Postgres(postgres_url)
        random = Random(6)
        different = []
        for _ in range(WRITES):
            rows = [
                ["".join(random.choices(WORDS, k=random.randrange(3))) for _ in range(2)] for _ in range(4)
            ]
            cells = ["NULL" if random.random() < 0.1 else _text(cell) for row in rows for cell in row]
            pairs = ", ".join(f"({a}, {b})" for a, b in zip(cells[::2], cells[1::2], strict=True))
            columns = random.choice(("a, b", "a"))
            query = f"SELECT {columns} FROM (VALUES {pairs}) AS v (a, b)"
            options = options_of(random, writing=True)
            expected = await postgres.copy_out(query, options)
            found = await ours.copy_out(query, options)
            if found != expected:
                different.append((query, options, expected, found))
        return different

    assert run_async(run()) == []
