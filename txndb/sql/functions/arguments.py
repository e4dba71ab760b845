"""Admits the long arguments of a built-in function before it is called.

Nearly every function copies its arguments, for example to encode or to strip them. The node must have room for that. A
function that needs more charges it itself (`large_values`). An argument that is a name, a format or a list of options
is processed in one step, and so has a limit on its length.
"""

from __future__ import annotations

from collections.abc import Sequence
from sys import getsizeof
from typing import Final

from txndb.memory.budget import SMALL_BYTES
from txndb.primitives.datum import Datum
from txndb.sql.large_values import COPIED_BYTES_PER_STEP, LONG_INPUT_LENGTH, check_length, check_room, pause

WORKING_COPIES: Final = 2
SHORT_LENGTH_MAX: Final = 256 * 1024
_NAMES_BY_POSITION: Final = {
    0: """date_part date_trunc extract timezone to_date to_number to_timestamp gen_salt parse_ident to_tsquery
    websearch_to_tsquery set_config current_setting to_regtypemod oidvectortypes pg_options_to_table pg_size_bytes
    pg_clear_relation_stats pg_clear_attribute_stats pg_get_object_address""",
    1: """to_char to_date to_number to_timestamp encode decode digest normalize is_normalized to_tsquery
    websearch_to_tsquery pg_input_is_valid pg_input_error_info""",
    2: "date_add date_subtract date_trunc hmac makeaclitem",
    3: "generate_series",
    6: "make_timestamptz",
}
_SHORT: Final = frozenset((name, at) for at, names in _NAMES_BY_POSITION.items() for name in names.split())
"""The arguments that must be short, by the function's name and their position."""


def admit_argument(call_name: str, position: int, value: Datum) -> Datum:
    """Return a long string or array. Raise 54000 if it must be short, or 53200 if there is no room for copies."""
    name = call_name.rpartition(" ")[2]  # The name of a function's variant has a prefix.
    if (name, position) in _SHORT or name.endswith(("_privilege", "_has_role")):
        check_length(value, SHORT_LENGTH_MAX, f"argument {position + 1} of {name}")
    size = getsizeof(value)
    if size >= SMALL_BYTES:
        check_room(WORKING_COPIES * size)
    pause(size // COPIED_BYTES_PER_STEP)
    return value


def is_long(value: Datum) -> bool:
    return isinstance(value, str | bytes | list) and len(value) >= LONG_INPUT_LENGTH


def admit_arguments(call_name: str, values: Sequence[Datum]) -> None:
    """Admit the arguments of a call that is not compiled."""
    for position, value in enumerate(values):
        if is_long(value):
            admit_argument(call_name, position, value)
