"""`txndb demo --analytics`: a report over the demo's live transfers, answered from columnar copies.

The report is exact if each branch's balance equals its initial balance plus its net transfers in the ledger. A report
that sees only part of a transfer fails this check.
"""

from __future__ import annotations

import asyncio
import random
import time
from statistics import median
from typing import Final, NamedTuple

from rich.console import Group, RenderableType
from rich.table import Column, Table
from rich.text import Text

from txndb.aio import Connection
from txndb.exceptions import UnavailableError
from txndb.tools.demo import ACCOUNTS, BALANCE, Demo, ReportResult, connect

HISTORY: Final = 100_000
"""The ledger begins with this many transfers."""
BRANCHES: Final = 5
BRANCH_ACCOUNTS: Final = ACCOUNTS // BRANCHES
PAUSE_S: Final = 0.25
"""The clients' pause between transfers. Without it, transactions would take all cores and starve the report."""
REFRESH_S: Final = 0.2
ROWS_EVERY: Final = 12
"""One in this many runs of the report uses row storage instead of the columnar copies, to compare their speed."""
REPORT: Final = f"""SELECT branch, transfers, regulars, sent, received, balance
FROM (SELECT id / {BRANCH_ACCOUNTS} AS branch, sum(balance) AS balance FROM accounts GROUP BY 1) held
JOIN (SELECT source / {BRANCH_ACCOUNTS} AS branch, sum(times) AS transfers, sum(amount) AS sent,
        count(*) FILTER (WHERE times > 1) AS regulars
    FROM (SELECT source, target, count(*) AS times, sum(amount) AS amount FROM transfers GROUP BY 1, 2) pairs
    GROUP BY 1) debits USING (branch)
JOIN (SELECT target / {BRANCH_ACCOUNTS} AS branch, sum(amount) AS received
    FROM transfers GROUP BY 1) credits USING (branch)
ORDER BY branch"""


class Branch(NamedTuple):
    """One row of the report: the totals for one branch of the bank, which is a block of consecutive accounts."""

    branch: int
    transfers: int
    regulars: int
    """The number of (payer, payee) pairs with more than one transfer, among this branch's payers."""
    sent: int
    received: int
    balance: int


def is_exact(report: list[Branch]) -> bool:
    """Whether the total is unchanged, and the ledger explains the balance of each branch."""
    return sum(one.balance for one in report) == ACCOUNTS * BALANCE and all(
        one.balance == BRANCH_ACCOUNTS * BALANCE + one.received - one.sent for one in report
    )


class ReportScenario:
    """The scenario of `--analytics`, and its live display."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._report: list[Branch] = []
        self._wrong = 0
        self._times_ms: dict[str, list[float]] = {"on": [], "off": []}
        """How long each refresh took, by the setting `txndb.columnar`."""

    async def prepare(self, demo: Demo) -> None:
        """Fill the `transfers` table with pairs of transfers that cancel out, and wait for the columnar copies.

        Raise `UnavailableError` if the report cannot run on the copies.
        """
        rand = random.Random()
        lines = []
        for number in range(0, HISTORY, 2):
            (one, other) = rand.sample(range(ACCOUNTS), 2)
            amount = rand.randint(1, 9)
            lines.append(
                f"{number:032x}\t{one}\t{other}\t{amount}\n{number + 1:032x}\t{other}\t{one}\t{amount}\n"
            )
        async with await connect(demo.cluster.nodes[0]) as conn:
            await conn.copy_in("COPY transfers FROM STDIN", ["".join(lines).encode()])
            await conn.execute("ANALYZE accounts, transfers")
            await conn.execute("SET txndb.columnar = on")
            plan = await (await conn.execute(f"EXPLAIN ANALYZE {REPORT}")).fetchall()
        for (line,) in plan:
            if reason := line.partition("Columnar Not Used: ")[2]:
                raise UnavailableError(f"the demo's analytical query cannot use columnar copies: {reason}")

    async def play(self, demo: Demo) -> None:
        """Rerun the report until the demo's time is up and it has run on both row storage and columnar copies."""
        async with await connect(demo.cluster.nodes[0]) as conn:
            while demo.elapsed_s < self._seconds or not all(self._times_ms.values()):
                await self._refresh(conn, "off" if self._refreshes % ROWS_EVERY == 1 else "on")
                await asyncio.sleep(REFRESH_S)

    @property
    def _refreshes(self) -> int:
        return sum(map(len, self._times_ms.values()))

    async def _refresh(self, conn: Connection, columnar: str) -> None:
        await conn.execute(f"SET txndb.columnar = {columnar}")
        began_s = time.monotonic()
        rows = await (await conn.execute(REPORT)).fetchall()
        self._times_ms[columnar].append((time.monotonic() - began_s) * 1000)
        self._report = [Branch(*map(int, row)) for row in rows]
        self._wrong += not is_exact(self._report)

    def result(self) -> ReportResult:
        """Return the report's statistics so far. A median time is 0 until the report has run on that kind
        of storage.
        """
        columns_ms, rows_ms = (round(median(times or [0]), 1) for times in self._times_ms.values())
        entries = sum(one.transfers for one in self._report)
        return ReportResult(entries, self._refreshes, self._wrong, columns_ms, rows_ms)

    def picture(self, demo: Demo) -> RenderableType:
        """Render the latest report as a table, with how many refreshes were exact and how long they take."""
        if not self._report:
            return Text(f"Entering {HISTORY:,} earlier transfers, and copying them to columns …")
        totals = ["total", *(f"{sum(values):,}" for values in list(zip(*self._report, strict=True))[1:])]
        heads = (Column(*one, justify="right") for one in zip(Branch._fields, totals, strict=True))
        table = Table(*heads, box=None, show_footer=True)
        for one in self._report:
            table.add_row(*(f"{value:,}" for value in one))
        now = self.result()
        exact = f"exact at {now.refreshes - now.wrong} of {now.refreshes} refreshes"
        on_rows = f"{now.rows_ms:,.0f} ms" if now.rows_ms else "…"
        return Group(
            "",
            table,
            "",
            Text(f"{demo.tally.transfers:,} live transfers; {exact}", style="red" if now.wrong else "green"),
            Text(f"The report takes {now.columns_ms:,.0f} ms on columns, and {on_rows} on rows.\n"),
        )
