"""Character sets under PostgreSQL's names. Only UTF-8 and single-byte sets can be converted."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState

_BYTES_SHOWN_MAX: Final = 8


class Encoding(msgspec.Struct, frozen=True):
    """A character set: its name in PostgreSQL, and the name of its Python codec, which is "" if txndb cannot convert
    it.
    """

    name: str
    codec: str


UTF8: Final = Encoding("UTF8", "utf-8")

_LATIN_PARTS: Final = dict(enumerate((1, 2, 3, 4, 9, 10, 13, 14, 15, 16), 1))
"""Maps the n of PostgreSQL's LATINn to the m of ISO 8859-m. For example, LATIN9 is ISO 8859-15."""
_SINGLE_BYTE: Final = {
    **{f"LATIN{number}": f"iso8859-{part}" for number, part in _LATIN_PARTS.items()},
    **{f"ISO_8859_{part}": f"iso8859-{part}" for part in (5, 6, 7, 8)},
    **{f"WIN{page}": f"cp{page}" for page in (866, 874, *range(1250, 1259))},
    "KOI8R": "koi8-r",
    "KOI8U": "koi8-u",
}
ENCODINGS: Final = tuple(
    """SQL_ASCII EUC_JP EUC_CN EUC_KR EUC_TW EUC_JIS_2004 UTF8 MULE_INTERNAL LATIN1 LATIN2 LATIN3 LATIN4 LATIN5 LATIN6
    LATIN7 LATIN8 LATIN9 LATIN10 WIN1256 WIN1258 WIN866 WIN874 KOI8R WIN1251 WIN1252 ISO_8859_5 ISO_8859_6 ISO_8859_7
    ISO_8859_8 WIN1250 WIN1253 WIN1254 WIN1255 WIN1257 KOI8U SJIS BIG5 GBK UHC GB18030 JOHAB
    SHIFT_JIS_2004""".split()  # noqa: SIM905
)
"""The names of all encodings. The position of a name is PostgreSQL's numeric id for that encoding."""
_CHARACTER_BYTES_MAX: Final = {
    **dict.fromkeys(("SJIS", "BIG5", "GBK", "UHC", "SHIFT_JIS_2004"), 2),
    **dict.fromkeys(("EUC_JP", "EUC_CN", "EUC_KR", "EUC_JIS_2004", "JOHAB"), 3),
    **dict.fromkeys(("EUC_TW", "UTF8", "MULE_INTERNAL", "GB18030"), 4),
}
_ALIASES: Final = {
    "abc": "WIN1258",
    "alt": "WIN866",
    **{f"iso8859{part}": f"LATIN{number}" for number, part in _LATIN_PARTS.items()},
    "koi8": "KOI8R",
    "mskanji": "SJIS",
    "shiftjis": "SJIS",
    "tcvn": "WIN1258",
    "tcvn5712": "WIN1258",
    "vscii": "WIN1258",
    "win": "WIN1251",
    "win932": "SJIS",
    "win936": "GBK",
    "win949": "UHC",
    "win950": "BIG5",
}


def _letters(name: str) -> str:
    return re.sub(r"[^a-z0-9]", "", name.lower())


def _known() -> dict[str, Encoding]:
    found = {_letters(name): Encoding(name, _SINGLE_BYTE.get(name, "")) for name in ENCODINGS}
    found |= {alias: found[_letters(name)] for alias, name in _ALIASES.items()}
    found |= {f"windows{key[3:]}": found[key] for key in tuple(found) if re.fullmatch(r"win\d+", key)}
    # SQL_ASCII leaves bytes as they are, and every text here is UTF-8
    return found | {"utf8": UTF8, "unicode": UTF8, "sqlascii": UTF8}


_KNOWN: Final = _known()


def find_encoding(name: str) -> Encoding | None:
    """An encoding by any name that PostgreSQL knows it by."""
    return _KNOWN.get(_letters(name))


def character_bytes_max(number: int) -> int | None:
    """Return the length of the longest character of the encoding with this numeric id, or None if there is none."""
    return _CHARACTER_BYTES_MAX.get(ENCODINGS[number], 1) if 0 <= number < len(ENCODINGS) else None


def invalid_bytes(encoding: str, data: bytes) -> SqlError:
    """Return the error 22021 for data that starts with an invalid byte sequence."""
    length = min(utf8_length(data[0]) if encoding == UTF8.name else 1, _BYTES_SHOWN_MAX)
    return sql_error(
        SqlState.CHARACTER_NOT_IN_REPERTOIRE,
        f'invalid byte sequence for encoding "{encoding}": {_shown(data[:length])}',
    )


def utf8_length(first: int) -> int:
    """Return the length of the UTF-8 sequence that starts with this byte, or 1 if the byte cannot start one."""
    return 1 if first < 0xC0 or first >= 0xF8 else 2 if first < 0xE0 else 3 if first < 0xF0 else 4


def _shown(data: bytes) -> str:
    return " ".join(f"0x{byte:02x}" for byte in data)


def _no_equivalent(data: bytes, source: str, target: str) -> SqlError:
    return sql_error(
        SqlState.UNTRANSLATABLE_CHARACTER,
        f'character with byte sequence {_shown(data)} in encoding "{source}" '
        f'has no equivalent in encoding "{target}"',
    )


class Decoder:
    """Incrementally decodes a byte stream that arrives in chunks, which may end in the middle of a character.

    Invalid input does not raise. `feed` returns the text before the invalid byte and sets `error`, which the caller
    should raise after it has processed that text.
    """

    def __init__(self, encoding: Encoding) -> None:
        self.encoding = encoding
        self.error: SqlError | None = None
        self._rest = b""

    def feed(self, piece: bytes, *, last: bool = False) -> str:
        """Decode the next chunk and return its text.

        An incomplete character at the end is kept for the next call. If this is the `last` chunk, it sets `error`
        instead.
        """
        data = self._rest + piece if self._rest else piece
        self._rest = b""
        try:
            text = data.decode(self.encoding.codec)
        except UnicodeDecodeError as wrong:
            text = data[: wrong.start].decode(self.encoding.codec)
            left = data[wrong.start :]
            if self.encoding is not UTF8:
                self.error = _no_equivalent(left[:1], self.encoding.name, UTF8.name)
            elif not last and len(left) < utf8_length(left[0]):
                self._rest = left
            else:
                self.error = invalid_bytes(UTF8.name, left)
        if "\0" in text:
            text = text[: text.index("\0")]
            self.error = invalid_bytes(self.encoding.name, b"\0")
        return text


def encode(text: str, encoding: Encoding) -> bytes:
    """Encode text for a client. Raise 22P05 for a character that the encoding lacks."""
    try:
        return text.encode(encoding.codec)
    except UnicodeEncodeError as wrong:
        lacking = text[wrong.start].encode()
        raise _no_equivalent(lacking, UTF8.name, encoding.name) from None


def supported_encoding(name: str, role: str) -> Encoding:
    """Look up the encoding of a conversion. `role` is "source" or "destination"."""
    encoding = find_encoding(name)
    if encoding is None:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid {role} encoding name "{name}"')
    if not encoding.codec:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f'encoding "{name}" is not supported')
    return encoding


def convert_from(value: bytes, encoding: str) -> str:
    decoder = Decoder(supported_encoding(encoding, "source"))
    text = decoder.feed(value, last=True)
    if decoder.error is not None:
        raise decoder.error
    return text
