"""White space as PostgreSQL's input functions define it: only the ASCII characters of C's isspace."""

from typing import Final

BLANKS: Final = " \t\n\r\v\f"
