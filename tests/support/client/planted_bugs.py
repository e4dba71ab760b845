"""Small applications with one typical bug each, and their corrections. They are written for READ COMMITTED."""

import random
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

import txndb
from tests.support.client.other_drivers import sleep, through_driver
from txndb.testing.explore.outcomes import is_lost_connection, sqlstate_of

SCHEMA = """
    CREATE TABLE accounts (id int PRIMARY KEY, balance int);
    INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100);
    CREATE TABLE doctors (id int PRIMARY KEY, on_call bool);
    INSERT INTO doctors VALUES (1, true), (2, true);
    CREATE TABLE users (email text);
    CREATE TABLE payments (request bigint);
    CREATE TABLE seats (holder bigint, held_until timestamptz, tickets int);
    INSERT INTO seats VALUES (NULL, '2000-01-01', 0);
"""


def setup(conn):
    conn.execute(SCHEMA)
    return []  # The state is the list of the receipts that were sent.


def value(conn, sql, *parameters):
    return conn.execute(sql, parameters).fetchone()[0]


def run_transaction(conn, work):
    if isinstance(conn, txndb.Connection):
        txndb.run_transaction(conn, work)
    else:
        conn.run_transaction(work)


def draw_changes():
    return list(zip(random.sample([1, 2, 3], 2), (-10, 10), strict=True))


def add(conn, account, amount):
    conn.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", (amount, account))


def money_is_conserved(conn):
    assert value(conn, "SELECT sum(balance) FROM accounts") == 300


def transfer_by_reading(conn, fixed):
    lock = "FOR UPDATE" if fixed else ""
    for account, amount in sorted(draw_changes()):
        balance = value(conn, f"SELECT balance FROM accounts WHERE id = %s {lock}", account)
        conn.execute("UPDATE accounts SET balance = %s WHERE id = %s", (balance + amount, account))


def transfer_in_any_order(conn, fixed):
    for change in sorted(draw_changes()) if fixed else draw_changes():
        add(conn, *change)


def transfer_in_two_transactions(conn, fixed):
    for change in sorted(draw_changes()):
        add(conn, *change)
        if not fixed:
            conn.commit()


def transfer_with_retries(conn, fixed):
    changes = sorted(draw_changes())
    done = 0
    while done < len(changes):
        try:
            add(conn, *changes[done])
            done += 1
        except Exception as error:
            if sqlstate_of(error) != "40001":
                raise
            conn.rollback()
            if fixed:
                done = 0


def go_off_call(conn, fixed):
    doctor = random.choice([1, 2])

    def work(conn):
        conn.execute(f"SET TRANSACTION ISOLATION LEVEL {'SERIALIZABLE' if fixed else 'REPEATABLE READ'}")
        if value(conn, "SELECT count(*) FROM doctors WHERE on_call") > 1:
            conn.execute("UPDATE doctors SET on_call = false WHERE id = %s", (doctor,))

    run_transaction(conn, work)


def a_doctor_is_on_call(conn):
    assert value(conn, "SELECT count(*) FROM doctors WHERE on_call") >= 1


def register(conn, fixed):
    email = f"user{random.randrange(5)}@example.com"
    if fixed:
        conn.execute("SELECT pg_advisory_xact_lock(hashtext(%s))", (email,))
    if not value(conn, "SELECT count(*) FROM users WHERE email = %s", email):
        conn.execute("INSERT INTO users VALUES (%s)", (email,))


def emails_are_unique(conn):
    assert value(conn, "SELECT count(*) - count(DISTINCT email) FROM users") == 0


def pay_until_it_works(conn, fixed):
    request = random.getrandbits(60)
    for _ in range(5):
        try:
            conn.execute("SELECT pg_advisory_xact_lock(%s)", (request,))
            if not (fixed and value(conn, "SELECT count(*) FROM payments WHERE request = %s", request)):
                conn.execute("INSERT INTO payments VALUES (%s)", (request,))
            conn.commit()
            return
        except Exception as error:
            if not is_lost_connection(error) and sqlstate_of(error) != "40001":
                raise
            conn.rollback()


def nobody_pays_twice(conn):
    assert value(conn, "SELECT count(*) - count(DISTINCT request) FROM payments") == 0


def pay_and_send_receipt(conn, state, fixed):
    request = random.getrandbits(60)

    def work(conn):
        conn.execute("INSERT INTO payments VALUES (%s)", (request,))
        if not fixed:
            state.append(request)

    run_transaction(conn, work)
    if fixed:
        state.append(request)


def no_receipt_is_sent_twice(state):
    assert len(state) == len(set(state))


def book_seat(conn, fixed):
    """Hold the seat for three seconds, let the customer think, check the hold, charge the card and issue the ticket."""
    customer = random.getrandbits(60)
    hold = """UPDATE seats SET holder = %s, held_until = now() + '3 s'
              WHERE held_until < now() AND tickets = 0 RETURNING holder"""
    while not conn.execute(hold, (customer,)).fetchone():
        is_sold = value(conn, "SELECT tickets FROM seats")
        conn.commit()
        if is_sold:
            return
        sleep(0.5)
    conn.commit()
    sleep(random.uniform(0, 4))
    check = f"SELECT holder, held_until FROM seats {'FOR UPDATE' if fixed else ''}"
    holder, held_until = conn.execute(check).fetchone()
    if holder == customer and datetime.now(UTC) < held_until:
        sleep(1)
        conn.execute("UPDATE seats SET tickets = tickets + 1")


def seat_is_sold_once(conn):
    assert value(conn, "SELECT tickets FROM seats") <= 1


class Bug(NamedTuple):
    client: Callable
    invariant: Callable
    evidence: str
    """A text that the report must contain."""
    operations_max: int
    """How many operations the shrunk run may have."""


BUGS = {
    "lost update": Bug(transfer_by_reading, money_is_conserved, "0 faults.\n", 4),
    "write skew": Bug(go_off_call, a_doctor_is_on_call, "0 faults.\n", 3),
    "check then insert": Bug(register, emails_are_unique, "0 faults.\n", 3),
    "lock order": Bug(transfer_in_any_order, money_is_conserved, "ERROR 40P01", 4),
    "blind retry": Bug(pay_until_it_works, nobody_pays_twice, "1 fault.\n", 2),
    "statement retry": Bug(transfer_with_retries, money_is_conserved, "ERROR 40001", 2),
    "two transactions": Bug(transfer_in_two_transactions, money_is_conserved, "1 fault.\n", 2),
    "side effect": Bug(pay_and_send_receipt, no_receipt_is_sent_twice, "ERROR 40001", 2),
    "expired hold": Bug(book_seat, seat_is_sold_once, "0 faults.\n", 3),
}


def explore(cluster, name, *, fixed, driver="txndb", **options):
    bug = BUGS[name]
    client = partial(bug.client, fixed=fixed)
    if driver != "txndb":
        client = through_driver(driver, cluster.postgres_url, client)
    return cluster.explore(setup, [client] * 3, bug.invariant, **options)
