"""Reports the internal errors that a node logs instead of raising, as its wire server does."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from txndb.sim.machine.host import SimHost
from txndb.sim.machine.loop import INCARNATION, stack_of


class _Reporter(logging.Handler):
    def __init__(self, hosts: list[SimHost], complain: Callable[[str], None]) -> None:
        super().__init__(logging.ERROR)
        self._hosts = hosts
        self._complain = complain

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        process = INCARNATION.get(None)
        for host in self._hosts:
            if error is not None and host.incarnation is process and host.ready:
                self._complain(f"n{host.machine} raised {type(error).__name__}: {error}\n{stack_of(error)}")


@contextmanager
def reporting_logged_errors(hosts: list[SimHost], complain: Callable[[str], None]) -> Iterator[None]:
    """Pass each exception that a serving node logs as an error to `complain`."""
    logger = logging.getLogger("txndb")
    reporter = _Reporter(hosts, complain)
    logger.addHandler(reporter)
    try:
        yield
    finally:
        logger.removeHandler(reporter)
