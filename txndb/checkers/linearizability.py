"""Checks whether a history is linearizable with respect to a sequential model.

A history is linearizable (Herlihy & Wing 1990) if each call can be assigned an instant between its invocation and
its return, such that running the calls on the model in that order gives the recorded results. A call with an unknown
outcome has no return. It may take effect at any time after its invocation, or never.

There are two algorithms, which are slow on different histories. They take turns, with a growing budget of steps.

The *sweep* is just-in-time linearization (Lowe, "Testing for linearizability", 2017, §4). It visits the returns in
order, and keeps every configuration that is consistent with the history so far. A configuration is a model state,
together with the pending calls and the calls with unknown outcomes that have taken effect. At each return, the sweep
applies only as many calls as that return needs. Its memory use depends on the number of concurrent calls, not on the
history's length. If no configuration remains, the current return is the first that cannot be linearized.

The *search* is depth-first with backtracking (Wing & Gong 1993, with the memoization of Lowe's §3). It remembers
each combination of state and applied calls that it has visited, and stops at the first valid order.

Four invariants reduce the number of orders to try. Each can be proved by swapping two calls in a valid order.

1. A `pure` call never changes the state; examples are a read and a refused compare-and-set. It is applied as soon as
   its result matches the state, and no alternative is tried. A write of the current value is not pure, because it
   may be needed later.
2. A call with an unknown outcome is not tried where it would leave the state unchanged, since omitting it is
   equivalent.
3. If two calls have the same operation, argument and result, the one invoked first is applied first, provided that
   it also returned first or that both outcomes are unknown.
4. If two configurations of the sweep differ only in which calls with unknown outcomes they applied, and one applied
   a subset of the other's, only that one is kept. It allows every continuation that the other does.

A model's states must be hashable, like the arguments and results that it receives (`calls.frozen`). For invariant 3
to hold, its step function may depend only on the state, on the call's operation, argument and result, and on whether
the outcome is known.

The checker gives up after `steps_max` model steps in one turn, or when the visited states take more than
`MEMORY_BYTES_MAX`. The verdict is then unknown (None).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

from txndb.checkers.calls import frozen_calls
from txndb.checkers.history import Call

Step = Callable[[Any, Call], tuple[bool, Hashable]]
"""A model's transition function: (state, call) -> (whether the call's result is possible, next state). For an unknown
outcome, `call.returned` is None.
"""

Pure = Callable[[Call], bool]
"""A function that returns whether a call is read-only in every state."""

Blur = Callable[[Sequence[Call]], list[Call]]
"""A function that rewrites calls so that values which no result tells apart become equal.

More calls are then identical, and identical calls need to be tried in only one order (invariant 3).
"""

STEPS_MAX: Final = 5_000_000
MEMORY_BYTES_MAX: Final = 1 << 30
_ENTRY_BYTES: Final = 300
"""The approximate memory per stored configuration (tuple, set entry and a small state), excluding its bit masks."""
_STEPS_FIRST: Final = 20_000
_STEPS_GROWTH: Final = 8
_STATES_SHOWN: Final = 8


class Judgement:
    """The result of a linearizability check. `valid` is True, False or None (undecided).

    For an invalid history, `stuck` is the first call to return whose result no order of the calls can explain. `states`
    is a sample of the states that the object could have been in after the previous return.
    """

    __slots__ = ("states", "stuck", "valid")

    def __init__(self, valid: bool | None, stuck: Call | None = None, states: tuple[Any, ...] = ()) -> None:
        self.valid = valid
        self.stuck = stuck
        self.states = states


def check(
    calls: Sequence[Call],
    initial: Hashable,
    step: Step,
    steps_max: int = STEPS_MAX,
    pure: Pure = lambda call: False,
    blur: Blur = list,
) -> Judgement:
    """Decide whether some order of the calls, consistent with real time, explains every result.

    `initial` is the model's first state and `step` its transition function. The two algorithms run alternately with
    growing step limits, up to `steps_max`. `pure` identifies read-only calls, and `blur` merges values that no result
    distinguishes. Both reduce the number of orders to try.
    """
    known = frozen_calls(calls)
    calls = blur(known)
    for budget in budgets(steps_max):
        judgement = sweep(calls, initial, step, budget, pure)
        if judgement.valid is None:
            judgement = search(calls, initial, step, budget, pure)
        if judgement.valid is not None:
            break
    if judgement.stuck is not None:
        judgement.stuck = known[calls.index(judgement.stuck)]
    return judgement


def budgets(steps_max: int) -> list[int]:
    """Return the step limits for successive rounds of the two algorithms, growing geometrically up to `steps_max`."""
    turns = [min(steps_max, _STEPS_FIRST)]
    while turns[-1] < steps_max:
        turns.append(min(steps_max, _STEPS_GROWTH * turns[-1]))
    return turns


def sweep(
    calls: Sequence[Call], initial: Hashable, step: Step, steps_max: int, pure: Pure = lambda call: False
) -> Judgement:
    """Check linearizability using only the sweep (just-in-time linearization)."""
    return _Sweep(calls, step, pure).run(initial, steps_max)


def _twins(calls: Sequence[Call]) -> list[int]:
    """For each call, return the index of an identical call that must take effect first (invariant 3), or -1."""
    last: dict[tuple[Hashable, ...], list[int]] = {}
    twins = [-1] * len(calls)
    for i in sorted(range(len(calls)), key=lambda i: calls[i].invoked):
        call = calls[i]
        unknown = call.returned is None
        alike = last.setdefault((call.f, call.argument, None if unknown else call.result, unknown), [])
        for j in reversed(alike[-4:]):
            before = calls[j].returned
            if before is None or (call.returned is not None and before <= call.returned):
                twins[i] = j
                break
        alike.append(i)
    return twins


class _Configurations:
    """A set of configurations, each a way in which the calls so far could have been linearized.

    A configuration consists of the model's state and two bit masks of calls that have taken effect: `done` for calls
    that have yet to return, and `used` for calls with unknown outcomes. For the same state and `done`, only the minimal
    `used` sets are kept, because a subset allows every continuation that its superset does (invariant 4).
    """

    def __init__(self) -> None:
        self.used: dict[tuple[Hashable, int], list[int]] = {}
        self.count = 0

    def add(self, state: Hashable, done: int, used: int) -> bool:
        """Add a configuration, and return whether it was added.

        It is skipped if an existing one has the same `state` and `done`, and a subset of its `used` calls.
        """
        sets = self.used.setdefault((state, done), [])
        for other in sets:
            if other & used == other:
                return False
        kept = [other for other in sets if other & used != used]
        self.count += 1 + len(kept) - len(sets)
        kept.append(used)
        sets[:] = kept
        return True


class _Sweep:
    """Just-in-time linearization: visits the returns in order, and tracks all states that the object may be in."""

    def __init__(self, calls: Sequence[Call], step: Step, pure: Pure) -> None:
        self.calls = calls
        self.twins = _twins(calls)
        self.pure = [call.returned is not None and pure(call) for call in calls]
        self.step = step
        self.steps_left = 0
        self.pending: dict[int, int] = {}
        """The bit assigned to each call with a known outcome that has not returned yet."""
        self.unknown: dict[int, int] = {}
        """The bit assigned to each invoked call with an unknown outcome."""
        self._free: list[int] = []
        self._bits = 0

    def run(self, initial: Hashable, steps_max: int) -> Judgement:
        self.steps_left = steps_max
        current = _Configurations()
        current.add(initial, 0, 0)
        for _, returns, i in self._moments():
            if not returns:
                self._invoke(i)
                continue
            following = self._return(current, i)
            if following is None:
                return Judgement(None)
            if not following.used:
                states = sorted({repr(state): state for state, _ in current.used}.items())
                return Judgement(
                    False, self.calls[i], tuple(state for _, state in states)[: _STATES_SHOWN + 1]
                )
            current = following
        return Judgement(True)

    def _moments(self) -> list[tuple[int, bool, int]]:
        moments = []
        for i, call in enumerate(self.calls):
            moments.append((call.invoked, False, i))
            if call.returned is not None:
                moments.append((call.returned, True, i))
        moments.sort()
        return moments

    def _invoke(self, i: int) -> None:
        if self.calls[i].returned is None:
            self.unknown[i] = 1 << len(self.unknown)
        else:
            if not self._free:
                self._free.append(1 << self._bits)
                self._bits += 1
            self.pending[i] = self._free.pop()

    def _return(self, current: _Configurations, i: int) -> _Configurations | None:
        """Process the return of call `i`: extend each `current` configuration until that call has taken effect.

        Return the resulting configurations, or None if the step or memory limit was reached.
        """
        bit = self.pending[i]
        following = _Configurations()
        visited = _Configurations()
        stack: list[tuple[Hashable, int, int]] = []
        for (state, done), sets in current.used.items():
            for used in sets:
                if done & bit:
                    following.add(state, done ^ bit, used)
                else:
                    stack.append((state, done, used))
        while stack:
            self._expand(i, *stack.pop(), stack, visited, following)
            size = _ENTRY_BYTES + len(self.unknown) // 8
            if (
                self.steps_left < 0
                or (following.count + visited.count + len(stack)) * size > MEMORY_BYTES_MAX
            ):
                return None
        del self.pending[i]
        self._free.append(bit)
        return following

    def _expand(
        self,
        i: int,
        state: Hashable,
        done: int,
        used: int,
        stack: list[tuple[Hashable, int, int]],
        visited: _Configurations,
        following: _Configurations,
    ) -> None:
        """Explore one configuration (`state`, `done`, `used`) while processing the return of call `i`.

        If call `i` can take effect here, add the result to `following`. For every other call that could take effect
        first, push the resulting configuration on `stack`.
        """
        calls = self.calls
        step = self.step
        moves = []
        for j, bit in self.pending.items():
            if done & bit:
                continue
            self.steps_left -= 1
            fits, after = step(state, calls[j])
            if fits and self.pure[j]:
                done |= bit
            elif fits:
                moves.append((j, bit, after))
        if done & self.pending[i]:
            following.add(state, done ^ self.pending[i], used)
            return
        if not visited.add(state, done, used):
            return
        for j, bit, after in moves:
            if j == i:
                following.add(after, done, used)
            elif self._twin_done(j, done, used):
                stack.append((after, done | bit, used))
        for j, bit in self.unknown.items():
            if used & bit or not self._twin_done(j, done, used):
                continue
            self.steps_left -= 1
            fits, after = step(state, calls[j])
            if fits and after != state:
                stack.append((after, done, used | bit))

    def _twin_done(self, j: int, done: int, used: int) -> bool:
        twin = self.twins[j]
        if twin == -1:
            return True
        if twin in self.unknown:
            return bool(used & self.unknown[twin])
        return not (self.pending.get(twin, 0) & ~done)


class _Entries:
    """The invocations and returns of the calls with known outcomes, as a doubly linked list in real-time order.

    The links are stored in arrays. Entry 2i+1 is the invocation of call i, and entry 2i+2 its return. Entry 0 is the
    head, and -1 marks the end. The search always unlinks and relinks a call's two entries together.
    """

    def __init__(self, calls: Sequence[Call]) -> None:
        moments: list[tuple[int, int]] = []
        for i, call in enumerate(calls):
            if call.returned is not None:
                moments += [(call.invoked, 2 * i + 1), (call.returned, 2 * i + 2)]
        moments.sort()
        size = 2 * len(calls) + 2
        self.next = [-1] * size
        self.previous = [-1] * size
        at = 0
        for _, entry in moments:
            self.next[at] = entry
            self.previous[entry] = at
            at = entry

    def lift(self, entry: int) -> None:
        after = self.next[entry]
        before = self.previous[entry]
        self.next[before] = after
        if after != -1:
            self.previous[after] = before

    def unlift(self, entry: int) -> None:
        after = self.next[entry]
        before = self.previous[entry]
        self.next[before] = entry
        if after != -1:
            self.previous[after] = entry


class _Search:
    """A depth-first search for a valid order of the calls, with backtracking.

    At each step it tries the pending calls in order of invocation, then the calls with unknown outcomes.
    """

    def __init__(self, calls: Sequence[Call], step: Step, pure: Pure) -> None:
        self.calls = calls
        self.twins = _twins(calls)
        self.step = step
        self.pure = [call.returned is not None and pure(call) for call in calls]
        self.entries = _Entries(calls)
        self.unknown = sorted(
            (i for i, call in enumerate(calls) if call.returned is None), key=lambda i: calls[i].invoked
        )
        self.rank = {i: rank for rank, i in enumerate(self.unknown)}
        self.done = 0
        self.stack: list[tuple[int, Hashable, bool]] = []
        self.stuck: Call | None = None

    def run(self, initial: Hashable, steps_max: int) -> Judgement:
        calls = self.calls
        step = self.step
        twins = self.twins
        returns_left = len(calls) - len(self.unknown)
        seen: set[tuple[int, Hashable]] = set()
        seen_max = MEMORY_BYTES_MAX // (_ENTRY_BYTES + len(calls) // 8)
        state = initial
        i = self._after(-1)
        for _ in range(steps_max):
            if not returns_left:
                return Judgement(True)
            if i == -1:
                while self.stack:
                    i, state, only = self._undo()
                    returns_left += i not in self.rank
                    if not only:
                        break
                else:
                    return Judgement(False, self.stuck)
            elif twins[i] == -1 or self.done >> twins[i] & 1:
                fits, after = step(state, calls[i])
                key = (self.done | 1 << i, after)
                idle = i in self.rank and after == state
                if fits and not idle and key not in seen:
                    if len(seen) >= seen_max:
                        break
                    seen.add(key)
                    self._do(i, state)
                    returns_left -= i not in self.rank
                    state = after
                    i = -1
            i = self._after(i)
        return Judgement(None)

    def _do(self, i: int, state: Hashable) -> None:
        self.stack.append((i, state, self.pure[i]))
        self.done |= 1 << i
        if i not in self.rank:
            self.entries.lift(2 * i + 1)
            self.entries.lift(2 * i + 2)

    def _undo(self) -> tuple[int, Hashable, bool]:
        i, state, only = self.stack.pop()
        self.done &= ~(1 << i)
        if i not in self.rank:
            self.entries.unlift(2 * i + 2)
            self.entries.unlift(2 * i + 1)
        return i, state, only

    def _after(self, i: int) -> int:
        """Return the call to try after call `i` (the first call if `i` is -1), or -1 if there is none."""
        if self.entries.next[0] == -1:
            return -1
        rank = 0
        if i in self.rank:
            rank = self.rank[i] + 1
        else:
            entry = self.entries.next[0 if i == -1 else 2 * i + 1]
            if entry & 1 and entry != -1:
                return entry >> 1
        while rank < len(self.unknown) and self.done >> self.unknown[rank] & 1:
            rank += 1
        blocking = self._first_return()
        if rank < len(self.unknown) and self.calls[self.unknown[rank]].invoked < (blocking.returned or 0):
            return self.unknown[rank]
        if self.stuck is None or (blocking.returned or 0) > (self.stuck.returned or 0):
            self.stuck = blocking
        return -1

    def _first_return(self) -> Call:
        entry = self.entries.next[0]
        while entry & 1:
            entry = self.entries.next[entry]
        return self.calls[(entry >> 1) - 1]


def search(
    calls: Sequence[Call], initial: Hashable, step: Step, steps_max: int, pure: Pure = lambda call: False
) -> Judgement:
    """Check linearizability using only the depth-first search."""
    return _Search(calls, step, pure).run(initial, steps_max)
