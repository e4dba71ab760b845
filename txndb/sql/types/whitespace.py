"""What PostgreSQL's input functions take for white space: ASCII's, as C's isspace does, and no other."""

from typing import Final

BLANKS: Final = " \t\n\r\v\f"
