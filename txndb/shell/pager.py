"""Shows long output through the user's pager, which is chosen as psql chooses it."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from typing import Final

from txndb.host.platform import WINDOWS
from txndb.shell.widths import width_of

_NOT_STARTED: Final = (1, 9009) if WINDOWS else (126, 127)
"""The exit codes with which the system's shell reports that it could not run a command."""


def pager_command() -> str:
    """Return the pager's command line. It is empty if the user has switched paging off with an empty variable."""
    for name in ("PSQL_PAGER", "PAGER"):
        if name in os.environ:
            return os.environ[name].strip()
    return next(filter(shutil.which, ("less", "more")), "")


def fits(text: str, screen: os.terminal_size) -> bool:
    """Return whether a text fits on the screen without wrapping, with a line left for the prompt."""
    return text.count("\n") < screen.lines and all(
        width_of(line) <= screen.columns for line in text.split("\n")
    )


def run_pager(command: str, text: str, *, wrap: bool) -> bool:
    """Show a text, wait until the user leaves the pager, and return whether the pager could show it."""
    # On Windows this is the console's code page, which differs from the locale's.
    encoding = os.device_encoding(1)
    if WINDOWS and encoding:
        try:
            text.encode(encoding)
        except UnicodeEncodeError:
            return False  # Without a pager, the console shows all of Unicode.
    # Unless the user has set LESS, less exits if the text fits, leaves it on the screen, and scrolls tables sideways.
    environment = {"LESS": "FX" if wrap else "FXS", **os.environ}
    # Ctrl-C belongs to the pager, which uses it to stop a search. Unlike SIG_IGN, a handler is not inherited.
    handler = signal.signal(signal.SIGINT, lambda number, frame: None)
    try:
        done = subprocess.run(
            command, shell=True, input=text, encoding=encoding, errors="replace", env=environment
        )
    except OSError:
        return False
    finally:
        signal.signal(signal.SIGINT, handler)
    return done.returncode not in _NOT_STARTED
