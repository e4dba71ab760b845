"""Small applications with one typical bug each, and their corrections. They are written for READ COMMITTED."""

import random
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import txndb

SCHEMA = """
    CREATE TABLE accounts (id int PRIMARY KEY, balance int);
    INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100);
    CREATE TABLE doctors (id int PRIMARY KEY, on_call bool);
    INSERT INTO doctors VALUES (1, true), (2, true);
    CREATE TABLE users (email text);
    CREATE TABLE payments (request bigint);
"""


def setup(conn):
    conn.execute(SCHEMA)
    return []  # The state is the list of the receipts that were sent.


def value(conn, sql, *parameters):
    return conn.execute(sql, parameters).fetchone()[0]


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
        except txndb.Error as error:
            if error.sqlstate != "40001":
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

    txndb.run_transaction(conn, work)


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
        except txndb.OperationalError:
            conn.rollback()


def nobody_pays_twice(conn):
    assert value(conn, "SELECT count(*) - count(DISTINCT request) FROM payments") == 0


def pay_and_send_receipt(conn, state, fixed):
    request = random.getrandbits(60)

    def work(conn):
        conn.execute("INSERT INTO payments VALUES (%s)", (request,))
        if not fixed:
            state.append(request)

    txndb.run_transaction(conn, work)
    if fixed:
        state.append(request)


def no_receipt_is_sent_twice(state):
    assert len(state) == len(set(state))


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
}


def explore(cluster, name, *, fixed, **options):
    bug = BUGS[name]
    return cluster.explore(setup, [partial(bug.client, fixed=fixed)] * 3, bug.invariant, **options)
