"""Counts the calls of txndb's functions, which measures work without timing it."""

import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import txndb

PACKAGE = Path(txndb.__file__).parent
NOT_OF_NODES = tuple(str(PACKAGE / name) for name in ("client", "sim", "testing", "tools"))
INLINED = ("<listcomp>", "<setcomp>", "<dictcomp>")
"""These are not calls from Python 3.12 on."""


@contextmanager
def counted_calls():
    """Count how often a function of a node starts or resumes. The result has the `count`."""
    calls = SimpleNamespace(count=0)

    def on_event(frame, event, _):
        if event == "call" and frame.f_code.co_name not in INLINED:
            path = frame.f_code.co_filename
            calls.count += path == "<generated>" or (
                path.startswith(str(PACKAGE)) and not path.startswith(NOT_OF_NODES)
            )

    previous = sys.getprofile()
    sys.setprofile(on_event)
    try:
        yield calls
    finally:
        sys.setprofile(previous)


def count_calls(work):
    with counted_calls() as calls:
        work()
    return calls.count
