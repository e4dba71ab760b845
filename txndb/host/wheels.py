"""Tells whether a dependency is missing only because it has no wheel for this Python.

`pyproject.toml` leaves out rocksdict from Python 3.15 on. New data directories then use SQLite.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec
from typing import Final

PYTHON_HAS_ALL_WHEELS: Final = sys.version_info < (3, 15)


def is_left_out(package: str) -> bool:
    """Return whether a package is missing because this Python is too new, as opposed to a broken installation."""
    return not PYTHON_HAS_ALL_WHEELS and find_spec(package) is None
