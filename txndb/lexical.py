"""Regular expression fragments for SQL words, shared by the server, the shell and the driver.

As in PostgreSQL, every non-ASCII character is a letter, including marks and symbols. The classes are negated because
`re` compiles a wide range character by character, which would slow down every start.
"""

from __future__ import annotations

from typing import Final

LETTER: Final = r"[^\x00-@\[-^`{-\x7f]"
"""A to Z, a to z, the underscore, and any non-ASCII character."""
LETTER_OR_DIGIT: Final = r"[^\x00-/:-@\[-^`{-\x7f]"
IN_WORD: Final = r"[^\x00-\#%-/:-@\[-^`{-\x7f]"
"""A letter, a digit or the dollar sign."""
WORD: Final = rf"{LETTER}{IN_WORD}*+"
IDENTIFIER: Final = rf'(?:{WORD}|"(?:[^"]|"")+")'
DOLLAR_QUOTE: Final = rf"\$(?:{LETTER}{LETTER_OR_DIGIT}*+)?\$"
