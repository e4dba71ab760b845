"""A node's memory budget tells its consumers when to spill to disk, and refuses the largest consumer first."""

import pytest

from txndb.exceptions import TxndbError
from txndb.memory.budget import MemoryBudget, MemoryKind, Reservation
from txndb.memory.shortage import Readiness
from txndb.resources.limits import NodeLimits

MB = 1024 * 1024


def _assert_refused(reservation: Reservation, size: int) -> None:
    before = reservation.budget.bytes
    with pytest.raises(TxndbError) as raised:
        reservation.pin(size)
    assert raised.value.code == "53200"
    assert reservation.budget.bytes == before


def test_write_buffer_over_its_memory_limit_is_told_to_spill_instead_of_failing() -> None:
    budget = MemoryBudget(NodeLimits(write_buffer_bytes=300))
    buffer = budget.open(MemoryKind.WRITE_BUFFER, b"a")
    assert not buffer.resize(300)
    assert buffer.resize(301)
    buffer.pin(10 * MB)
    buffer.close()
    assert (budget.bytes, budget.reservations) == (0, {})


def test_write_buffer_under_its_own_limit_is_told_to_spill_when_the_node_is_low_on_memory() -> None:
    budget = MemoryBudget(working_bytes=80 * MB)
    spills = [budget.open(MemoryKind.WRITE_BUFFER, bytes([number])).resize(9 * MB) for number in range(5)]
    assert spills == [False, False, False, False, True]
    assert not budget.open(MemoryKind.QUERY, 1).resize(1000)


def test_memory_budget_refuses_the_largest_consumer_first_and_lets_others_exceed_it_only_slightly() -> None:
    budget = MemoryBudget(working_bytes=80 * MB)
    large, medium, small = (budget.open(MemoryKind.QUERY, session) for session in (1, 2, 3))
    large.pin(70 * MB)
    medium.pin(20 * MB)
    _assert_refused(large, 70 * MB + 1)
    _assert_refused(medium, 21 * MB)
    small.pin(1000)
    large.close()
    medium.pin(70 * MB)


class _Session:
    def __init__(self, process_id: int, readiness: Readiness = Readiness.ABLE) -> None:
        self.role_id = process_id
        self.owners = lambda: (process_id,)
        self.readiness = lambda: readiness
        self.codes: list[str] = []

    def give_way(self, error: TxndbError, held: object) -> None:
        self.codes.append(error.code)


def test_holder_with_a_sealed_commit_is_not_disturbed() -> None:
    budget = MemoryBudget(working_bytes=80 * MB)
    budget.holders = [sealed := _Session(1, Readiness.UNABLE), _Session(2)]
    budget.open(MemoryKind.SETTINGS, 1).pin(70 * MB)
    budget.open(MemoryKind.QUERY, 2).pin(20 * MB)
    budget.relieve()
    assert not sealed.codes


def test_spillable_memory_that_has_not_spilled_counts_like_pinned_memory() -> None:
    budget = MemoryBudget(working_bytes=80 * MB)
    budget.holders = [idle := _Session(1), _Session(2)]
    budget.open(MemoryKind.QUERY, 1).resize(100 * MB)
    _assert_refused(budget.open(MemoryKind.RESULT, 1), 1000)
    budget.open(MemoryKind.QUERY, 2).pin(10 * MB)
    assert idle.codes == ["53200"]


def test_largest_holder_of_scratch_space_gives_way_to_stored_data_if_that_is_enough() -> None:
    budget = MemoryBudget()
    budget.holders = [large := _Session(1), small := _Session(2)]
    for process_id, size in ((1, 900), (2, 100)):
        budget.open_scratch(process_id).write_now(bytes(size))
    budget.relieve_disk(1001)
    assert not large.codes
    budget.relieve_disk(500)
    assert (large.codes, small.codes) == (["53100"], [])
