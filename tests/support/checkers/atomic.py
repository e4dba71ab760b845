"""Generates linearizable histories, as input on which the history checkers must find no anomaly.

It simulates concurrent clients that call an in-memory data structure, such as a register or a queue. Each call takes
effect at one instant between its invocation and its return. If its client crashes, the call is recorded as `info` and
takes effect at once, later or never. A rejected call is recorded as `fail` and has no effect.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from random import Random
from typing import Any

import msgspec

from txndb.checkers.history import Op

Effect = Callable[[str, Any, Any], Any]
"""Applies (operation, key, argument) to the object and returns the result, or raises `RefusedError`."""


class RefusedError(Exception):
    """Raised when the modelled data structure rejects an operation in its current state."""


class Atomic(msgspec.Struct):
    """A model of a data structure whose operations are atomic, with a generator of random operations."""

    effect: Effect
    draw: Callable[[Random], tuple[str, Any, Any]]
    """Returns a random (operation, key, argument)."""
    last: tuple[tuple[str, Any, Any], ...] = ()
    """The operations that end a history, such as a final read. They run in sequence after all clients finish."""


class _Active(msgspec.Struct):
    f: str
    key: Any
    argument: Any
    done: bool = False
    result: Any = None


class _Run:
    def __init__(self, kind: Atomic, rng: Random) -> None:
        self.kind = kind
        self.rng = rng
        self.ops: list[Op] = []
        self.abandoned: list[_Active] = []
        self.processes = 0

    def add(self, process: int, kind: str, call: _Active, value: Any) -> None:
        self.ops.append(Op(len(self.ops), process, kind, call.f, value, call.key))

    def perform(self, call: _Active) -> None:
        call.result = self.kind.effect(call.f, call.key, call.argument)
        call.done = True

    def step(self, process: int, call: _Active, crashes: float) -> bool:
        """Advance a client's call by one step, and return whether the call has ended.

        With probability `crashes`, the client crashes. Otherwise, the first step applies the operation to the data
        structure, and the second records its result in the history.
        """
        if self.rng.random() < crashes:
            self.add(process, "info", call, None)
            if not call.done:
                self.abandoned.append(call)
            return True
        if call.done:
            self.add(process, "ok", call, call.result)
            return True
        try:
            self.perform(call)
        except RefusedError:
            self.add(process, "fail", call, call.argument)
            return True
        return False

    def resolve_abandoned_call(self) -> None:
        """Pick a random call whose client crashed before it took effect, and either apply or discard it."""
        call = self.abandoned.pop(self.rng.randrange(len(self.abandoned)))
        if self.rng.random() < 0.6:
            with contextlib.suppress(RefusedError):
                self.perform(call)


def simulate(
    kind: Atomic, rng: Random, *, calls: int = 30, clients: int = 4, crashes: float = 0.04
) -> list[Op]:
    """Return a random linearizable history of concurrent client operations on the data structure `kind`."""
    run = _Run(kind, rng)
    active: dict[int, _Active] = {}
    while calls or active:
        if run.abandoned and rng.random() < 0.1:
            run.resolve_abandoned_call()
        if calls and len(active) < clients and rng.random() < 0.5:
            f, key, argument = kind.draw(rng)
            call = _Active(f, key, argument)
            active[run.processes] = call
            run.add(run.processes, "invoke", call, argument)
            run.processes += 1
            calls -= 1
        elif active:
            process = rng.choice(sorted(active))
            if run.step(process, active[process], crashes):
                del active[process]
    for f, key, argument in kind.last:
        call = _Active(f, key, argument)
        run.add(run.processes, "invoke", call, argument)
        run.perform(call)
        run.add(run.processes, "ok", call, call.result)
        run.processes += 1
    return run.ops


def register(initial: Any = None) -> Atomic:
    values: dict[Any, Any] = {}

    def effect(f: str, key: Any, argument: Any) -> Any:
        old = values.get(key, initial)
        if f == "write":
            values[key] = argument
        elif f == "cas":
            if old != argument[0]:
                raise RefusedError
            values[key] = argument[1]
            return argument
        return values.get(key, initial) if f == "read" else argument

    def draw(rng: Random) -> tuple[str, Any, Any]:
        f, key = rng.choice(("read", "write", "cas")), rng.randrange(2)
        argument = {"read": None, "write": rng.randrange(4), "cas": [rng.randrange(4), rng.randrange(4)]}[f]
        return f, key, argument

    return Atomic(effect, draw)


def kv() -> Atomic:
    values: dict[Any, str] = {}

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "get":
            return values.get(key, "")
        values[key] = argument if f == "put" else values.get(key, "") + argument
        return argument

    def draw(rng: Random) -> tuple[str, Any, Any]:
        f = rng.choice(("get", "append", "append", "put"))
        return f, rng.choice("ab"), None if f == "get" else rng.choice(("x", "y", f"{rng.randrange(100)};"))

    return Atomic(effect, draw)


def mutex() -> Atomic:
    held: set[Any] = set()

    def effect(f: str, key: Any, argument: Any) -> Any:
        if (key in held) == (f == "acquire"):
            raise RefusedError
        (held.add if f == "acquire" else held.discard)(key)
        return None

    return Atomic(effect, lambda rng: (rng.choice(("acquire", "release")), None, None))


def counter() -> Atomic:
    total = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "add":
            total[0] += argument
        return total[0] if f == "read" else argument

    def draw(rng: Random) -> tuple[str, Any, Any]:
        return ("read", None, None) if rng.random() < 0.4 else ("add", None, rng.choice((1, 1, 2, -1, 5)))

    return Atomic(effect, draw, (("read", None, None),))


def growing_set() -> Atomic:
    elements: list[int] = []
    given = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "add":
            elements.append(argument)
            return argument
        return list(elements)

    def draw(rng: Random) -> tuple[str, Any, Any]:
        if rng.random() < 0.4:
            return "read", None, None
        given[0] += 1
        return "add", None, given[0]

    return Atomic(effect, draw, (("read", None, None),))


def multi_register() -> Atomic:
    values: dict[Any, Any] = {}
    given = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        results = []
        for step, name, value in argument:
            if step == "w":
                values[name] = value
            results.append([step, name, values.get(name)])
        return results

    def draw(rng: Random) -> tuple[str, Any, Any]:
        steps: list[list[Any]] = []
        for _ in range(rng.randrange(1, 4)):
            given[0] += 1
            steps.append(rng.choice((["r", rng.choice("xyz"), None], ["w", rng.choice("xyz"), given[0] % 5])))
        return "txn", None, steps

    return Atomic(effect, draw)


def monotonic() -> Atomic:
    numbers: list[int] = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "add":
            numbers.append(numbers[-1] + 1)
            return numbers[-1]
        return list(numbers)

    return Atomic(
        effect,
        lambda rng: ("read" if rng.random() < 0.4 else "add", None, None),
        (("add", None, None), ("read", None, None)),
    )


def timestamped() -> Atomic:
    """Return a model of the table in the "monotonic" test for CockroachDB, whose rows have a value and a timestamp.

    `add` inserts a row with the next higher value and timestamp, and returns the row that was the highest before.
    `read` returns all rows.
    """
    rows: list[dict[str, Any]] = [{"val": -1, "sts": "0"}]
    asked = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "read":
            return list(rows)
        rows.append({"val": rows[-1]["val"] + 1, "sts": f"{10 * len(rows)}.0000000001"})
        return rows[-2]

    def draw(rng: Random) -> tuple[str, Any, Any]:
        asked[0] += 1
        return ("read", None, None) if rng.random() < 0.3 else ("add", None, asked[0])

    return Atomic(effect, draw, (("read", None, None),))


def ring() -> Atomic:
    after = {key: (key + 1) % 5 for key in range(5)}

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "swap":
            second, third = after[argument], after[after[argument]]
            fourth = after[third]
            after[argument], after[second], after[third] = third, fourth, second
            return [argument, second, third, fourth]
        return [[key, value] for key, value in sorted(after.items())]

    def draw(rng: Random) -> tuple[str, Any, Any]:
        return ("read", None, None) if rng.random() < 0.4 else ("swap", None, rng.randrange(5))

    return Atomic(effect, draw, (("read", None, None),))


def bank() -> Atomic:
    balances = dict.fromkeys(range(4), 10)

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "read":
            return {str(account): balance for account, balance in balances.items()}
        if balances[argument["from"]] < argument["amount"]:
            raise RefusedError
        balances[argument["from"]] -= argument["amount"]
        balances[argument["to"]] += argument["amount"]
        return argument

    def draw(rng: Random) -> tuple[str, Any, Any]:
        if rng.random() < 0.4:
            return "read", None, None
        return (
            "transfer",
            None,
            {"from": rng.randrange(4), "to": rng.randrange(4), "amount": rng.randrange(1, 9)},
        )

    return Atomic(effect, draw, (("read", None, None),))


def total_queue() -> Atomic:
    elements: list[int] = []
    given = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        if f == "enqueue":
            elements.append(argument)
            return argument
        if f == "drain":
            taken, elements[:] = list(elements), []
            return taken
        if not elements:
            raise RefusedError
        return elements.pop(0)

    def draw(rng: Random) -> tuple[str, Any, Any]:
        given[0] += 1
        return ("dequeue", None, None) if rng.random() < 0.5 else ("enqueue", None, given[0])

    return Atomic(effect, draw, (("drain", None, None),))


def ids() -> Atomic:
    given = [0]

    def effect(f: str, key: Any, argument: Any) -> Any:
        given[0] += 1
        return given[0]

    return Atomic(effect, lambda rng: ("generate", None, None))


ALL: dict[str, Callable[[], Atomic]] = {
    "cas-register": lambda: register(0),
    "kv": kv,
    "mutex": mutex,
    "counter": counter,
    "set": growing_set,
    "set-full": growing_set,
    "multi-register": multi_register,
    "monotonic": monotonic,
    "cycle": ring,
    "bank": bank,
    "total-queue": total_queue,
    "unique-ids": ids,
    "register": register,
}
