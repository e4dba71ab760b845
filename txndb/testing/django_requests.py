"""Lets concurrent clients use Django's test client, which expects to be the only one in a request."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from txndb.testing.clients import CURRENT_CLIENT


class _OwnExceptionReceiver:
    """Stands in for the method through which the test client learns of a view's exception.

    Django tells all test clients that are in a request, so one would raise the exception of another's request.
    """

    def __init__(self, store: Callable[..., None]) -> None:
        self._store = store

    def __get__(self, test_client: Any, owner: type) -> Callable[..., None]:
        if test_client is None:
            return self._store
        requester = CURRENT_CLIENT.get()

        def store_if_own(**arguments: Any) -> None:
            if requester is None or CURRENT_CLIENT.get() is requester:
                self._store(test_client, **arguments)

        # Django's signal refers to its receivers only weakly.
        vars(test_client).setdefault("_receivers", {})[requester and requester.name] = store_if_own
        return store_if_own


def keep_exceptions_apart() -> None:
    """Make each test client see only the exceptions of its own requests, if the application uses Django."""
    if "django.conf" in sys.modules and sys.modules["django.conf"].settings.configured:
        mixin = import_module("django.test.client").ClientMixin
        if not isinstance(vars(mixin)["store_exc_info"], _OwnExceptionReceiver):
            mixin.store_exc_info = _OwnExceptionReceiver(mixin.store_exc_info)
