"""Frees the syntax trees that the tidy tests cache for the whole repository."""

import pytest


@pytest.fixture(autouse=True, scope="module")
def clear_syntax_caches(request):
    """Clear the module's caches, whose millions of objects would make each later garbage collection take a second."""
    yield
    for value in vars(request.module).values():
        if hasattr(value, "cache_clear"):
            value.cache_clear()
