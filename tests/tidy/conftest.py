"""Frees the syntax trees that the tidy tests cache for the whole repository."""

import gc

import pytest


@pytest.fixture(autouse=True, scope="module")
def clear_syntax_caches(request):
    """Clear a test module's cached syntax trees after its tests have run.

    The trees contain millions of objects, which would make each later run of Python's garbage collector take a
    second. The collector pauses while they exist, because they have no cycles.
    """
    gc.disable()
    yield
    gc.enable()
    for value in vars(request.module).values():
        if hasattr(value, "cache_clear"):
            value.cache_clear()
