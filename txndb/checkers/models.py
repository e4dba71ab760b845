"""The registry of consistency models by name, each with its checker and the options that it uses.

`judge` is the entry point for `txndb check` and other callers. It splits the history by key if the model allows that,
and checks it. A history in a format that the model does not expect raises `HistoryError`. An empty history is valid,
except that the verdict is unknown for models that need at least one read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from txndb.checkers import (
    balances,
    comments,
    counter,
    cycle,
    elle,
    g2,
    kv,
    longfork,
    monotonic,
    multiregister,
    mutex,
    queues,
    register,
    schema,
    sequential,
    sets,
    uniqueids,
)
from txndb.checkers.calls import HistoryError, by_key, frozen, judge_each_key, with_keys_split
from txndb.checkers.history import Op
from txndb.checkers.linearizability import STEPS_MAX, budgets
from txndb.checkers.verdict import Verdict


class Options(msgspec.Struct, frozen=True):
    """The options of a check. None means the model's default, or detection from the history."""

    initial: Any = msgspec.UNSET
    """The initial value. It defaults to null for registers, 0 for `cas-register` and counters, and "" for `kv`. For
    multiple registers it is one value for all, or a value per key.
    """
    level: str = "serializable"
    """The isolation level to check, for `append` and `rw`."""
    sequential_keys: bool = False
    linearizable_keys: bool = False
    """For `rw`: assume that each key by itself is sequentially consistent, or linearizable, respectively."""
    total: int | None = None
    accounts: tuple[str, ...] | None = None
    negative_allowed: bool = False
    keys: int | None = None
    """For `cycle`: the number of keys in the ring. None means the number of distinct keys that were read."""
    null_unknown: bool | None = None
    """Whether a read of null means that its result is unknown, rather than that the register was empty. It defaults to
    True for `cas-register`.
    """
    allow_stale: bool = False
    bounds_only: bool = False
    gapless: bool = False
    keyed: bool | None = None
    """Whether values are `[key, value]` pairs. None detects this from the history."""
    steps_max: int = STEPS_MAX

    def first(self, default: Any) -> Any:
        """Return the `initial` option in hashable form, or `default` if it is not set."""
        return default if self.initial is msgspec.UNSET else frozen(self.initial)


class Model(msgspec.Struct, frozen=True):
    """A consistency model, with its description and checker."""

    summary: str
    check: Callable[[Sequence[Op], Options], Verdict]
    options: tuple[str, ...] = ()
    """The names of the `Options` fields that the model uses."""
    reads: frozenset[str] = frozenset()
    """The names of the model's read operations, which are used to detect values of the form `[key, value]`.

    If this set is not empty, the history is split by key and each key is checked separately.
    """
    whole: Callable[[Sequence[Op]], list[Op]] = list
    """A preprocessing step on the whole history, before it is split by key."""


def judge(ops: Sequence[Op], name: str, options: Options | None = None) -> Verdict:
    """Check a history against the model `name`.

    Raises `KeyError` for an unknown model, and `HistoryError` if the history does not have the model's format.
    """
    name = ALIASES.get(name, name)
    model = MODELS[name]
    options = options or Options()
    if not ops or not model.reads:
        return model.check(ops, options)
    apart = model.whole(with_keys_split(ops, reads=model.reads, wanted=options.keyed))

    def within(steps_max: int) -> Callable[[list[Op]], Verdict]:
        return lambda part: model.check(part, msgspec.structs.replace(options, steps_max=steps_max))

    several = len(by_key(apart)) > 1
    return judge_each_key(
        apart, name, *map(within, budgets(options.steps_max) if several else [options.steps_max])
    )


def _register(ops: Sequence[Op], options: Options) -> Verdict:
    return register.check_history(
        ops, options.first(None), null_unknown=options.null_unknown, steps_max=options.steps_max
    )


def _cas_register(ops: Sequence[Op], options: Options) -> Verdict:
    return register.check_history(
        ops,
        options.first(0),
        model="cas-register",
        null_unknown=options.null_unknown,
        steps_max=options.steps_max,
    )


def _multi_register(ops: Sequence[Op], options: Options) -> Verdict:
    initial = None if options.initial is msgspec.UNSET else options.initial
    unknown = bool(options.null_unknown)
    return multiregister.check(ops, initial, null_unknown=unknown, steps_max=options.steps_max)


def _kv(ops: Sequence[Op], options: Options) -> Verdict:
    initial = options.first("")
    if not isinstance(initial, str):
        raise HistoryError(f"the initial value for the kv model must be a string, not {initial!r}")
    return kv.check(ops, initial, options.steps_max)


def _counter(ops: Sequence[Op], options: Options) -> Verdict:
    initial = options.first(0)
    if isinstance(initial, bool) or not isinstance(initial, int | float):
        raise HistoryError(f"the initial value of a counter must be a number, not {initial!r}")
    return counter.check(ops, initial, bounds_only=options.bounds_only, steps_max=options.steps_max)


def _bank(ops: Sequence[Op], options: Options) -> Verdict:
    return balances.check(
        ops, total=options.total, accounts=options.accounts, negative_allowed=options.negative_allowed
    )


_READ: Final = frozenset({"read"})

MODELS: Final[dict[str, Model]] = {
    "append": Model(
        "transactions that append to lists and read them (Elle)",
        lambda ops, options: elle.check_append(ops, level=options.level),
        ("level",),
    ),
    "rw": Model(
        "transactions that read registers and write unique values to them (Elle)",
        lambda ops, options: elle.check_rw(
            ops,
            level=options.level,
            sequential_keys=options.sequential_keys,
            linearizable_keys=options.linearizable_keys,
        ),
        ("level", "sequential_keys", "linearizable_keys"),
    ),
    "register": Model(
        "a linearizable register; null is a real value, and a failed cas means that the value differed",
        _register,
        ("initial", "null_unknown", "keyed", "steps_max"),
        _READ,
        register.settle,
    ),
    "cas-register": Model(
        "a linearizable register that starts at 0; reads of null and failed operations are ignored",
        _cas_register,
        ("initial", "null_unknown", "keyed", "steps_max"),
        _READ,
    ),
    "multi-register": Model(
        "linearizable transactions over several registers",
        _multi_register,
        ("initial", "null_unknown", "steps_max"),
    ),
    "kv": Model(
        "a linearizable key-value store of strings, with get, put and append",
        _kv,
        ("initial", "keyed", "steps_max"),
        frozenset({"get"}),
    ),
    "mutex": Model(
        "a lock that has at most one holder, with acquire and release",
        lambda ops, options: mutex.check(ops, bool(options.first(False)), options.steps_max),
        ("initial", "steps_max"),
        frozenset({"none"}),
    ),
    "bank": Model(
        "transfers between accounts preserve the total balance",
        _bank,
        ("total", "accounts", "negative_allowed"),
    ),
    "set": Model(
        "every added element appears in the last read",
        lambda ops, options: sets.check_set(ops),
        ("keyed",),
        _READ,
    ),
    "set-full": Model(
        "a linearizable set: every added element appears in all later reads",
        lambda ops, options: sets.check_set_full(ops, allow_stale=options.allow_stale),
        ("allow_stale", "keyed"),
        _READ,
    ),
    "counter": Model(
        "a counter whose reads match the sum of its additions",
        _counter,
        ("initial", "bounds_only", "keyed", "steps_max"),
        _READ,
    ),
    "monotonic": Model(
        "inserted numbers increase in commit order",
        lambda ops, options: monotonic.check(ops, gapless=options.gapless),
        ("gapless", "keyed"),
        _READ,
    ),
    "sequential": Model(
        "readers see each client's writes in the order in which they were made",
        lambda ops, options: sequential.check(ops),
    ),
    "cycle": Model(
        "keys remain a single ring while transactions swap neighbors",
        lambda ops, options: cycle.check(ops, options.keys),
        ("keys",),
    ),
    "schema": Model(
        "schema changes are atomic and strictly serializable with reads and writes",
        lambda ops, options: schema.check(ops),
    ),
    "unique-ids": Model(
        "no id is generated twice", lambda ops, options: uniqueids.check(ops), (), frozenset({"none"})
    ),
    "total-queue": Model(
        "every enqueued element is dequeued exactly once",
        lambda ops, options: queues.check(ops),
        (),
        frozenset({"none"}),
    ),
    "long-fork": Model("readers agree on the order of two writes", lambda ops, options: longfork.check(ops)),
    "comments": Model(
        "a read that sees a write also sees all writes that completed before that write began (causal reverse)",
        lambda ops, options: comments.check(ops),
    ),
    "g2": Model(
        "of two transactions that each insert only if the other has not, at most one commits",
        lambda ops, options: g2.check(ops),
    ),
}

ALIASES: Final[dict[str, str]] = {
    "list-append": "append",
    "rw-register": "rw",
    "kv-append": "kv",
    "causal-reverse": "comments",
    "ring": "cycle",
    "ddl": "schema",
}
"""Alternative names for the models."""
