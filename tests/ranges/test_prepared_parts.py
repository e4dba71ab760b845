"""A large transaction prepares its writes in several Raft entries, called parts.

After the commit, turning one part into stored rows ("resolving" it) must cost the same however many parts there are.
"""

from __future__ import annotations

from tests.support.golden import parse_command
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.range_script import RangeScript, stamp
from tests.support.ranges.steps import steps_of
from txndb.ranges import api
from txndb.ranges.lockitems import EXCLUSIVE

KEYS_PER_PART = 100


def steps_of_first_resolve(parts: int) -> int:
    """Commit a transaction whose writes were prepared in `parts` batches, and measure the cost of applying the first.

    The result is the number of Python bytecode instructions that the first `Resolve` request takes.
    """
    script = RangeScript()
    script.handle(parse_command("range", 1))
    script.handle(parse_command("time 1000", 2))
    holder = script.at.leaseholder
    txn, keys = make_txn("A", 1), [b"k%06d" % number for number in range(parts * KEYS_PER_PART)]
    locked = holder.handle(api.Get(txn, b"", keys, EXCLUSIVE, False), None)
    assert isinstance(locked, api.Values)

    def do(request: api.Request) -> None:
        script.asked[0] = ("", [], False)
        assert holder.handle(request, 0) is None
        script._do_apply(parse_command("apply", 3))

    for first in range(0, len(keys), KEYS_PER_PART):
        part = keys[first : first + KEYS_PER_PART]
        writes: list[api.Write] = [(key, b"v") for key in part]
        do(api.Prepare(txn, locked.token, [(key, None) for key in part], writes, keys[0], stamp(500)))
    do(api.Decide(txn, keys[0], stamp(600), [keys[0], keys[-1]]))
    resolve = api.Resolve(txn.attempt, stamp(600), [keys[0]])
    return steps_of(lambda: do(resolve))


def test_cost_of_resolving_one_part_of_a_large_commit_does_not_grow_with_the_number_of_parts() -> None:
    assert steps_of_first_resolve(40) < 1.5 * steps_of_first_resolve(2)
