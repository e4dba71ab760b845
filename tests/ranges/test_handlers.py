"""Every Raft command has a handler, whose traits agree with the command's fields."""

from typing import get_args, get_type_hints

import pytest

from txndb.primitives.ids import Timestamp
from txndb.ranges.command import Command
from txndb.ranges.state import HANDLERS


def test_every_command_has_a_handler():
    assert set(HANDLERS) == set(get_args(Command))


@pytest.mark.parametrize("kind", get_args(Command), ids=lambda kind: kind.__name__)
def test_t9_every_timestamp_of_a_command_counts_as_stored(kind):
    types = get_type_hints(kind)
    highest_timestamp = HANDLERS[kind].highest_timestamp
    zeros = {name: 0 if type_ is Timestamp else () for name, type_ in types.items()}
    assert highest_timestamp(kind(**zeros)) == 0
    for name in (name for name, type_ in types.items() if type_ is Timestamp):
        assert highest_timestamp(kind(**zeros | {name: 7})) == 7, name
