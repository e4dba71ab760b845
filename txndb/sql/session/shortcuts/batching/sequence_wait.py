"""Holds a statement before it is queued for a batch, while the values of an ordered sequence are fetched (rule Y11)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from txndb.sql.executor.sequences.cache import Draw
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement


class SequenceWait:
    """Adds the values to the statement's recording, and submits it again. It runs alone if it cannot use them."""

    def __init__(self, statement: BatchedStatement, draw: Draw, submit: Callable[[], bool]) -> None:
        self._statement = statement
        self._sequence = draw.sequence
        self._submit = submit
        self._values = statement.context.services.ordered_sequences.request(draw)
        self._values.add_done_callback(self._on_values)

    def interrupt(self, statement: BatchedStatement) -> None:
        self._values.cancel()

    def _on_values(self, values: asyncio.Future[range]) -> None:
        statement = self._statement
        context = statement.context
        if not values.cancelled() and values.exception() is None and statement.interruption is None:
            scheduler = context.services.scheduler
            began_us = scheduler.now_us()
            context.sequences.record_ahead(self._sequence.storage_id, values.result())
            is_submitted = not context.sequences.are_values_void() and self._submit()
            scheduler.charge(context.flow.tenant, began_us)
            if is_submitted:
                return
        statement.on_end(statement, is_final=False)
