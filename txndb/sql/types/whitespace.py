"""White space as PostgreSQL's input functions define it: only the ASCII characters of C's isspace."""

from typing import Final

BLANKS: Final = " \t\n\r\v\f"
_KEYWORD_CHARS_MAX: Final = 32


def as_keyword(text: str) -> str:
    """Strip a text and put it in lower case, to compare it with words such as "nan". A long one is cut first."""
    return text.strip(BLANKS)[:_KEYWORD_CHARS_MAX].lower()
