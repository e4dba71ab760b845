"""The dependencies that have no wheels for the newest Python, and the errors that say what to do about it.

`pyproject.toml` leaves out rocksdict from Python 3.15 on. txndb then stores data only in memory.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec
from typing import Final

from txndb.errors import StoreError

PYTHON_HAS_ALL_WHEELS: Final = sys.version_info < (3, 15)
NO_ROCKSDICT: Final = "storage on disk needs the package rocksdict"
_OTHER_PYTHON: Final = (
    "Use Python 3.11 to 3.14: create an environment with `python3.14 -m venv DIR` or "
    "`uv venv --seed --python 3.14 DIR`, and install txndb there. In a clone, run `make clean venv PYTHON=python3.14`"
)


def is_left_out(package: str) -> bool:
    """Return whether a package is missing because this Python is too new, as opposed to a broken installation."""
    return not PYTHON_HAS_ALL_WHEELS and find_spec(package) is None


def require_rocksdict(action: str) -> None:
    """Raise `StoreError` if rocksdict is missing. `action` completes the words "cannot …" in its message.

    The advice is part of the message, because the traceback of a program with an embedded database shows no hint.
    """
    if is_left_out("rocksdict"):
        python = f"Python {sys.version_info.major}.{sys.version_info.minor}"
        raise StoreError(f"cannot {action}: {NO_ROCKSDICT}, which has no wheel for {python}. {_OTHER_PYTHON}")
    if find_spec("rocksdict") is None:
        raise StoreError(f"cannot {action}: {NO_ROCKSDICT}. Install it with `pip install rocksdict`")
