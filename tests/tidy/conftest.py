"""The tidy tests keep the syntax of the whole repository in memory, but only while they run."""

import pytest


@pytest.fixture(autouse=True, scope="module")
def syntax_is_forgotten(request):
    """Millions of objects would make every later garbage collection take a second."""
    yield
    for value in vars(request.module).values():
        if hasattr(value, "cache_clear"):
            value.cache_clear()
