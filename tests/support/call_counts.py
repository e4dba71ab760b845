"""Counts calls, as a measure of work that involves no timing."""

import sys
from pathlib import Path

import txndb

PACKAGE = Path(txndb.__file__).parent
NOT_OF_NODES = tuple(str(PACKAGE / name) for name in ("client", "sim", "testing", "tools"))
INLINED = ("<listcomp>", "<setcomp>", "<dictcomp>")
"""These are not calls from Python 3.12 on."""


def count_calls(work):
    """Count how often a function of a node starts or resumes during `work`."""
    count = 0

    def on_event(frame, event, _):
        nonlocal count
        if event == "call" and frame.f_code.co_name not in INLINED:
            path = frame.f_code.co_filename
            count += path == "<generated>" or (
                path.startswith(str(PACKAGE)) and not path.startswith(NOT_OF_NODES)
            )

    previous = sys.getprofile()
    sys.setprofile(on_event)
    try:
        work()
    finally:
        sys.setprofile(previous)
    return count
