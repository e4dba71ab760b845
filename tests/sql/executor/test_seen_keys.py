"""`SeenKeys`, which checks uniqueness while an index is built, finds the first duplicate key in any input order."""

from hypothesis import given
from hypothesis import strategies as st

from txndb.sql.ddl.seen_keys import SeenKeys

BATCHES = st.lists(st.lists(st.integers(0, 40), max_size=4), max_size=4)


@given(st.sets(st.integers(0, 30), max_size=9), BATCHES)
def test_uniqueness_check_for_a_new_index_reports_the_first_duplicate_key(
    ascending: set[int], later: list[list[int]]
) -> None:
    seen, model = SeenKeys(), []
    for batch in (sorted(ascending)[:4], sorted(ascending)[4:], *later):
        first = next((at for at, key in enumerate(batch) if key in model + batch[:at]), None)
        assert seen.add([bytes([key]) for key in batch]) == first
        if first is not None:
            return
        model += batch
        assert len(seen) == len(model)
