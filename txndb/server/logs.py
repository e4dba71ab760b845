"""Log formatting that is safe for client-supplied text: one line per event, without terminal control characters."""

from __future__ import annotations

import json
import logging
import re
import time
from typing import Any, Final

QUOTED_CHARS_MAX: Final = 300
REPEAT_AFTER_S: Final = 60.0
KINDS_MAX: Final = 256


def one_line(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in text)


def quoted(text: str) -> str:
    """Truncate text and quote it as a JSON string, so that a client cannot forge further key=value fields in a log
    line.
    """
    return json.dumps(text[:QUOTED_CHARS_MAX], ensure_ascii=False)


class LineFormatter(logging.Formatter):
    """A `logging` formatter that escapes control characters, so that each message takes one line.

    A traceback still takes several lines. Those that start with a digit are indented, so that they cannot be mistaken
    for a log entry, which starts with a timestamp.
    """

    def formatMessage(self, record: logging.LogRecord) -> str:
        return one_line(super().formatMessage(record))

    def formatException(self, error: Any) -> str:
        lines = super().formatException(error).split("\n")
        return "\n".join(re.sub(r"^(?=\d)", "  ", one_line(line)) for line in lines)


class RateLimitedLog:
    """Limits a recurring event to one log line per minute."""

    def __init__(self) -> None:
        self._logged_s: dict[object, float] = {}

    def is_due(self, what: object) -> bool:
        now_s = time.monotonic()
        if what in self._logged_s and now_s - self._logged_s[what] < REPEAT_AFTER_S:
            return False
        if len(self._logged_s) >= KINDS_MAX:
            self._logged_s.clear()
        self._logged_s[what] = now_s
        return True
