"""The application's transactions. They lock rows in one order, so they cannot deadlock in PostgreSQL."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from txndb.sim.application.schema import LASTING_POSTS, LASTING_TAGS, ROWS
from txndb.sim.application.transaction import Transaction

_INCREMENT: Final = "UPDATE counters SET n = n + 1 WHERE id = $1"
_BOOK: Final = "INSERT INTO bookings VALUES ($1, int8range($2, $2::bigint + 2))"


async def transfer(txn: Transaction) -> None:
    amount = txn.rng.randint(-9, 9)
    low, high = sorted(txn.rng.sample(range(ROWS), 2))
    async with txn.block():
        await txn.ask("UPDATE accounts SET balance = balance - $1 WHERE id = $2", amount, low)
        await txn.ask("UPDATE accounts SET balance = balance + $1 WHERE id = $2", amount, high)
        await txn.ask("INSERT INTO ledger VALUES (0, $1, $2), (0, $3, $4)", low, -amount, high, amount)


async def order(txn: Transaction) -> None:
    """Read a reference table, and insert rows with an immediate foreign key, a trigger and a deferred foreign key."""
    async with txn.block():
        [(total,)] = await txn.ask("SELECT price(percent) FROM rates WHERE id = 1")
        insert = "INSERT INTO orders (customer, total) VALUES ($1, $2) RETURNING id"
        [(number,)] = await txn.ask(insert, txn.rng.randrange(ROWS), total)
        await txn.ask("INSERT INTO lines (order_id, product) VALUES ($1, 1), ($1, 2)", number)


async def ship(txn: Transaction) -> None:
    async with txn.block():
        for job, number in await txn.ask(
            "SELECT id, order_id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
        ):
            await txn.ask("INSERT INTO shipped VALUES ($1)", number)
            await txn.ask("DELETE FROM jobs WHERE id = $1", job)


async def comment(txn: Transaction) -> None:
    """Insert a child, and then update its parent."""
    post = txn.rng.randint(1, LASTING_POSTS)
    async with txn.block():
        await txn.ask("INSERT INTO comments (post) VALUES ($1)", post)
        await txn.ask("UPDATE posts SET replies = replies + 1 WHERE id = $1", post)


async def publish(txn: Transaction) -> None:
    async with txn.block():
        [(post,)] = await txn.ask("INSERT INTO posts (replies) VALUES (2) RETURNING id")
        await txn.ask("INSERT INTO comments (post) VALUES ($1), ($1)", post)


async def retract(txn: Transaction) -> None:
    """Delete a parent, which cascades to its children."""
    async with txn.block():
        for (post,) in await txn.ask("SELECT id FROM posts WHERE id > $1 ORDER BY id LIMIT 1", LASTING_POSTS):
            await txn.ask("DELETE FROM posts WHERE id = $1", post)


async def reserve(txn: Transaction) -> None:
    async with txn.block():
        [(count,)] = await txn.ask("SELECT n FROM counters WHERE id = $1 FOR UPDATE", "reserve")
        await txn.ask("UPDATE counters SET n = $1 WHERE id = $2", count + 1, "reserve")


async def book(txn: Transaction) -> None:
    """Book two rooms in any order, for days that nobody else wants."""
    async with txn.block():
        for room in txn.rng.sample((1, 2), 2):
            await txn.ask(_BOOK, room, txn.rng.getrandbits(60))


async def compete(txn: Transaction) -> None:
    """Try to book days that other clients want at the same time."""
    async with txn.block():
        await txn.ask(_BOOK + " ON CONFLICT DO NOTHING", 0, _in_demand(txn))


async def tag(txn: Transaction) -> None:
    """Ensure existing tags in any order, and then one that may be new."""
    async with txn.block():
        for name in (*txn.rng.sample(range(LASTING_TAGS), 2), _in_demand(txn)):
            await txn.ask("INSERT INTO tags (name) VALUES ($1) ON CONFLICT DO NOTHING", name)


def _in_demand(txn: Transaction) -> int:
    """Return one of two numbers, which change every second."""
    return 3 * int(txn.record.began_s) + txn.rng.randrange(2)


async def edit(txn: Transaction) -> None:
    """Read a table, and only later become its writer."""
    async with txn.block():
        await txn.ask("SELECT n FROM counters WHERE id = $1", "edit")
        await txn.ask(_INCREMENT, "edit")


async def call(txn: Transaction) -> None:
    """Do the same as `edit` within one statement."""
    if txn.rng.random() < 0.5:
        await txn.commit("SELECT bump($1)", "call")
        return
    async with txn.block():
        await txn.ask("SELECT bump($1)", "call")


async def export(txn: Transaction) -> None:
    async with txn.block():
        await txn.ask("SELECT count(*) FROM sales")
        await txn.ask("DECLARE export CURSOR FOR SELECT balance FROM balances ORDER BY id")
        rows = [row for _ in range(3) for row in await txn.ask(f"FETCH {ROWS // 3} FROM export")]
    if len(rows) != ROWS or sum(balance for (balance,) in rows):
        txn.record.wrong = f"a cursor saw part of a transfer: {rows}"


async def stage(txn: Transaction) -> None:
    """Create a temporary table, and then wait for a row that `batch` may hold for seconds."""
    async with txn.block():
        await txn.ask("CREATE TEMPORARY TABLE picked (id text) ON COMMIT DROP")
        await txn.ask("INSERT INTO picked VALUES ($1)", "stage")
        await txn.ask("UPDATE counters SET n = n + 1 WHERE id = (SELECT id FROM picked)")


async def invoice(txn: Transaction) -> None:
    """Take the next number without a gap. Only the table lock prevents a duplicate."""
    mode = txn.rng.choice(("SHARE ROW EXCLUSIVE", "EXCLUSIVE", "ACCESS EXCLUSIVE"))
    async with txn.block():
        await txn.ask(f"LOCK TABLE invoices IN {mode} MODE")
        [(last,)] = await txn.ask("SELECT coalesce(max(number), 0) FROM invoices")
        await txn.ask("INSERT INTO invoices VALUES ($1)", last + 1)


async def audit(txn: Transaction) -> None:
    """Shut out the writers of a table, who take no table lock themselves."""
    async with txn.block():
        await txn.ask("LOCK TABLE shipped IN SHARE MODE")
        counts = [await txn.ask("SELECT count(*) FROM shipped") for _ in range(2)]
    if counts[0] != counts[1]:
        txn.record.wrong = f"a locked table changed: {counts}"


async def reconsider(txn: Transaction) -> None:
    async with txn.block():
        await txn.ask("SAVEPOINT draft")
        await txn.ask("UPDATE accounts SET balance = balance + 1 WHERE id = $1", txn.rng.randrange(ROWS))
        await txn.ask("ROLLBACK TO SAVEPOINT draft")
        await txn.ask(_INCREMENT, "reconsider")


async def batch(txn: Transaction) -> None:
    """Stay open for up to three seconds, which outlasts the first request for a metadata lock."""
    async with txn.block():
        await txn.ask("INSERT INTO events (kind) VALUES (1)")
        await txn.ask("SELECT n FROM counters WHERE id = $1 FOR UPDATE SKIP LOCKED", "stage")
        for step in range(2):
            await txn.ask("INSERT INTO staging VALUES ($1)", step)
            await asyncio.sleep(txn.rng.uniform(0.3, 1.3))


async def visit(txn: Transaction) -> None:
    await txn.commit("UPDATE customers SET visits = visits + 1 WHERE id = $1", txn.rng.randrange(ROWS))


async def log(txn: Transaction) -> None:
    await txn.commit("INSERT INTO events (kind) VALUES ($1)", 0)


async def browse(txn: Transaction) -> None:
    if not await txn.ask("SELECT visits FROM customers WHERE id = $1", txn.rng.randrange(ROWS)):
        txn.record.wrong = "a customer is missing"


REQUESTS: Final[dict[Callable[[Transaction], Awaitable[None]], int]] = {
    **dict.fromkeys((transfer, order, ship, comment, visit, log), 4),
    **dict.fromkeys(
        (publish, retract, reserve, edit, call, export, reconsider, browse, book, compete, tag), 2
    ),
    **dict.fromkeys((stage, invoice, audit, batch), 1),
}
"""The kinds of transaction, with their weights."""
