"""Derives from a leaseholder's answers and proposals which locks it has granted, and tells the `LockWatch`."""

from __future__ import annotations

from txndb.ranges import api
from txndb.ranges.command import Command, DecideCommand, OnePhaseCommand, PrepareCommand
from txndb.ranges.leaseholder import Handle, Leaseholder
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item
from txndb.ranges.state import Effect
from txndb.sim.watchers.locks import LockWatch


class GrantTap:
    """Intercepts the requests of one leaseholder, including those that it runs again after a wait."""

    def __init__(self, watch: LockWatch, holder: Leaseholder, *, clocks_hold: bool) -> None:
        self._watch = watch
        self._holder = holder
        self._request: api.Request | None = None
        self._handle = holder.handle
        holder.handle = self.handle  # type: ignore[method-assign]
        self._on_applied = holder.on_applied
        if clocks_hold:  # Otherwise a commit timestamp says nothing about true time.
            holder.on_applied = self.on_applied  # type: ignore[method-assign]

    def handle(self, request: api.Request, handle: Handle) -> api.Response | None:
        self._request = request
        response = self._handle(request, handle)
        if response is not None and hasattr(request, "token"):
            self._on_answer(request, response)
        return response

    def _on_answer(self, request: api.Request, response: api.Response) -> None:
        match request, response:
            case api.Get() as get, api.Values() as values:
                self.on_grant(get.txn, values.token, _items_of_get(get, values))
            case api.Scan() as scan, api.Rows() as rows:
                self.on_grant(scan.txn, rows.token, _items_of_scan(scan, rows))
            case api.Prefetch(txn=txn, keys=keys, existence_keys=existence_keys), api.Values(token=token):
                self.on_grant(txn, token, points(keys, EXCLUSIVE) + points(existence_keys, SHARED))
            case api.LockSpan(txn=txn, start=start, end=end), api.Values(token=token):
                self.on_grant(txn, token, [(start, end, EXCLUSIVE)])
            case api.Escalate(txn=txn, token=token, mode=mode), api.Escalated(spans=spans):
                self.on_grant(txn, token, [(start, end, mode) for start, end in spans])
            case api.Validate(txn=txn, token=token), api.Ok():
                self.on_grant(txn, token, [])

    def on_grant(self, txn: api.TxnMeta, token: bytes, items: list[Item]) -> None:
        # If the transaction was wounded in the same step, its rival's later grant has been noted already.
        if token and txn.attempt in self._holder.locks.entries:
            self._watch.on_grant(self._holder.state.descriptor, txn.attempt, token, items)

    def on_proposal(self, command: Command) -> None:
        """Note a proposal under a valid lease. A deposed leader's proposals grant and commit nothing."""
        request = self._request
        if isinstance(command, OnePhaseCommand | PrepareCommand) and isinstance(request, api.CommitRequest):
            items = points(request.unlocked, EXCLUSIVE)
            self._watch.on_grant(self._holder.state.descriptor, request.txn.attempt, request.token, items)
        if isinstance(command, OnePhaseCommand | DecideCommand):
            self._watch.on_commit_proposal(command.attempt)

    def on_applied(self, effect: Effect) -> None:
        """Note the timestamps of the commits that an applied command has recorded."""
        command = effect.command
        if isinstance(command, OnePhaseCommand | DecideCommand) and effect.outcome is not None:
            self._watch.on_commit(command.attempt, effect.outcome.at)
        for settlement in effect.settled:
            self._watch.on_commit(settlement.attempt, settlement.at)
        self._on_applied(effect)


def points(keys: list[bytes], mode: int) -> list[Item]:
    return [(key, None, mode) for key in keys]


def _items_of_get(request: api.Get, response: api.Values) -> list[Item]:
    mode = request.mode
    if response.is_escalated:
        return [(min(request.keys), max(request.keys) + b"\0", mode)]
    return [(key, None, mode) for key in request.keys if key not in response.skipped]


def _items_of_scan(request: api.Scan, response: api.Rows) -> list[Item]:
    items: list[Item] = []
    spans = (request.start, request.end), *request.more
    for span, page in zip(spans, (response, *response.more), strict=False):
        start, end = page.covered(*span, request.reverse)
        if start < end and not page.is_optimistic:
            items.append((start, end, EXCLUSIVE if page.is_escalated else SHARED))
        if request.mode == EXCLUSIVE:
            items += [(key, None, EXCLUSIVE) for key, _ in page.rows]
    return items
