"""Tests of the checkers that `txndb check --model` selects, on small histories with and without each anomaly."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.checkers.short_histories import script
from txndb.checkers.calls import HistoryError
from txndb.checkers.models import ALIASES, MODELS, Options, judge


def _anomalies(model: str, text: str, **options: Any) -> list[str]:
    verdict = judge(script(text), model, Options(**options))
    assert verdict.valid is not None, verdict.note
    assert verdict.valid == (not verdict.anomalies)
    return [found.kind for found in verdict.anomalies]


def _unknown_verdict_note(model: str, text: str, **options: Any) -> str:
    verdict = judge(script(text), model, Options(**options))
    assert verdict.valid is None
    return verdict.note


# the models register and cas-register

_STALE = "0 invoke write 1; 0 ok write 1; 1 invoke read; 1 ok read null"


def test_read_of_null_is_checked_by_the_register_model_but_ignored_by_the_cas_register_model() -> None:
    assert _anomalies("register", _STALE) == ["nonlinearizable"]
    assert _anomalies("register", _STALE, null_unknown=True) == []
    assert _anomalies("cas-register", _STALE) == []
    assert _anomalies("cas-register", _STALE, null_unknown=False) == ["nonlinearizable"]


def test_failed_cas_implies_a_different_value_in_the_register_model_but_not_in_the_cas_register_model() -> (
    None
):
    refused = "0 invoke write 1; 0 ok write 1; 1 invoke cas [1, 2]; 1 fail cas [1, 2]"
    assert _anomalies("register", refused) == ["nonlinearizable"]
    assert _anomalies("register", refused + " error") == []
    assert _anomalies("cas-register", refused) == []
    assert (
        _anomalies("register", "0 invoke write 3; 0 ok write 3; 1 invoke cas [1, 2]; 1 fail cas [1, 2]") == []
    )


def test_failed_cas_is_ignored_if_other_cas_operations_report_true_or_false() -> None:
    answered = "0 invoke write 1; 0 ok write 1; 1 invoke cas [1, 2]; 1 fail cas [1, 2]; 2 invoke cas [1, 3]; 2 ok cas "
    assert _anomalies("register", answered + "true") == []
    assert _anomalies("register", answered + "false") == ["nonlinearizable"]


def test_boolean_cas_result_on_one_key_makes_the_checker_ignore_a_failed_cas_on_another_key() -> None:
    other_key = (
        "0 invoke write key=1 1; 0 ok write key=1 1; 1 invoke cas key=1 [1, 2]; 1 fail cas key=1 [1, 2]; "
    )
    answered = other_key + "2 invoke cas key=2 [1, 3]; 2 ok cas key=2 false"
    assert _anomalies("register", answered) == []
    assert _anomalies("register", other_key) == ["nonlinearizable"]


def test_initial_option_sets_the_first_value_of_a_register() -> None:
    read = "0 invoke read; 0 ok read 0"
    assert _anomalies("register", read) == ["nonlinearizable"]
    assert _anomalies("register", read, initial=0) == []
    assert _anomalies("cas-register", read) == []
    assert _anomalies("cas-register", read, initial=None) == ["nonlinearizable"]


def test_registers_are_checked_per_key_whether_the_key_is_a_separate_field_or_part_of_the_value() -> None:
    beside = '0 invoke write key="a" 1; 0 ok write key="a" 1; 1 invoke read key="b"; 1 ok read key="b" 1'
    assert _anomalies("register", beside) == ["nonlinearizable"]
    inside = "0 invoke write [5, 1]; 0 ok write [5, 1]; 1 invoke read [6, null]; 1 ok read [6, 1]"
    assert _anomalies("register", inside) == ["nonlinearizable"]
    assert _anomalies("register", inside.replace("6", "5")) == []
    whole = "0 invoke write [5, 1]; 0 ok write [5, 1]; 1 invoke read; 1 ok read [5, 1]"
    assert _anomalies("register", whole) == []
    with pytest.raises(HistoryError, match="instead of"):
        judge(script(whole.replace("write [5, 1]", "write 5")), "register", Options(keyed=True))


def test_write_with_an_unknown_outcome_may_become_visible_late_but_a_failed_write_must_not() -> None:
    late = "0 invoke write 1; 0 info write 1; 1 invoke read; 1 ok read null; 2 invoke read; 2 ok read 1"
    assert _anomalies("register", late) == []
    assert _anomalies("register", late.replace("info", "fail")) == ["nonlinearizable"]
    again = late + "; 3 invoke read; 3 ok read null"
    assert _anomalies("register", again) == ["nonlinearizable"]


def test_counterexample_shows_the_invalid_read_the_allowed_values_and_the_concurrent_calls() -> None:
    text = "0 invoke write 7; 1 invoke write 1; 1 ok write 1; 2 invoke read; 2 ok read 3; 0 ok write 7"
    (found,) = judge(script(text), "register").anomalies
    assert found.text.splitlines() == [
        "no order explains read = 3 by process 2 (index 3 to 4)",
        "possible states after the calls that had returned: 1",
        "calls that are concurrent with it or have an unknown outcome:",
        "  write(7) = 7 by process 0 (index 0 to 5)",
    ]
    assert found.ops == (0, 3, 4, 5)


@pytest.mark.slow
def test_verdict_is_unknown_when_the_linearizability_search_reaches_its_step_limit() -> None:
    text = "".join(f"{n} invoke write {n};" for n in range(12))
    text += "".join(f"{n} ok write {n};" for n in range(12)) + "12 invoke read; 12 ok read 99"
    assert _unknown_verdict_note("register", text, steps_max=50).startswith("undecided after 50 steps")
    assert _anomalies("register", text) == ["nonlinearizable"]


def test_linearizability_search_stays_fast_with_many_unread_writes_of_unknown_outcome() -> None:
    """Twenty writes with an unknown outcome must not make the linearizability search take exponential time.

    Each failed compare-and-set in this history needs one of these writes to have changed the register first. Any of
    them will do, because none is ever read, so the search must not try each in turn.
    """
    unknown = "".join(f"{100 + n} invoke write {1_000 + n};" for n in range(20))
    refusal = "0 invoke write {0}; 0 ok write {0}; 1 invoke cas [{0}, -1]; 1 ok cas false;"
    text = unknown + "".join(refusal.format(n) for n in range(20))
    assert judge(script(text), "register", Options(steps_max=20_000)).valid
    assert judge(script(text + refusal.format(20)), "register", Options(steps_max=20_000)).valid is False


def test_explanation_of_an_unknown_verdict_lists_only_the_first_few_keys() -> None:
    text = "".join(f"{n} invoke add key={n} 1; {n} ok add key={n} 1;" for n in range(9))
    note = _unknown_verdict_note("counter", text)
    assert note.startswith("key 0: the counter was never read; key 1:")
    assert note.endswith("and similar notes for 6 more keys")


# other linearizable objects


def test_kv_reads_must_agree_on_the_order_of_appends() -> None:
    text = (
        '0 invoke append key="k" "x"; 1 invoke append key="k" "y"; 0 ok append key="k" "x"; 1 ok append key="k" "y"; '
        '2 invoke get key="k"; 2 ok get key="k" "yx"; 3 invoke get key="k"; 3 ok get key="k" '
    )
    assert _anomalies("kv", text + '"yx"') == []
    assert _anomalies("kv", text + '"xy"') == ["nonlinearizable"]
    assert _anomalies("kv", text + '"y"') == ["nonlinearizable"]
    assert _anomalies("kv", '0 invoke get key="k"; 0 ok get key="k"') == []
    assert _anomalies("kv", '0 invoke get key="k"; 0 ok get key="k" "z"') == ["nonlinearizable"]
    assert _anomalies("kv", '0 invoke get key="k"; 0 ok get key="k" "z"', initial="z") == []


def test_mutex_checker_rejects_two_simultaneous_holders() -> None:
    twice = "0 invoke acquire; 1 invoke acquire; 0 ok acquire; 1 ok acquire"
    assert _anomalies("mutex", twice) == ["nonlinearizable"]
    assert _anomalies("mutex", twice.replace("1 ok", "1 fail")) == []
    assert _anomalies("mutex", twice.replace("1 ok", "1 info")) == []
    released = (
        "0 invoke acquire; 0 ok acquire; 1 invoke acquire; 0 invoke release; 1 ok acquire; 0 ok release"
    )
    assert _anomalies("mutex", released) == []
    assert _anomalies("mutex", "0 invoke release; 0 ok release") == ["nonlinearizable"]
    assert _anomalies("mutex", "0 invoke release; 0 ok release", initial=True) == []


def test_multi_register_reads_must_be_atomic() -> None:
    text = (
        '0 invoke txn [["w", "x", 1], ["w", "y", 1]]; 1 invoke txn [["r", "x", null], ["r", "y", null]]; '
        "0 ok txn; 1 ok txn "
    )
    assert _anomalies("multi-register", text + '[["r", "x", 1], ["r", "y", 1]]') == []
    assert _anomalies("multi-register", text + '[["r", "x", null], ["r", "y", null]]') == []
    assert _anomalies("multi-register", text + '[["r", "x", 1], ["r", "y", null]]') == ["nonlinearizable"]
    assert _anomalies("multi-register", text + '[["r", "x", 1], ["r", "y", null]]', null_unknown=True) == []
    assert (
        _anomalies("multi-register", text + '[["r", "x", 0], ["r", "y", 9]]', initial={"x": 0, "y": 9}) == []
    )
    own = '0 invoke txn [["w", "x", 1], ["r", "x", null]]; 0 ok txn [["w", "x", 1], ["r", "x", 2]]'
    assert _anomalies("multi-register", own) == ["nonlinearizable"]
    assert _anomalies("multi-register", own.replace("2]", "1]")) == []


def test_registers_that_share_no_transaction_are_checked_independently() -> None:
    text = '0 invoke txn [["w", "x", 1]]; 0 ok txn; 1 invoke txn [["r", "y", null]]; 1 ok txn [["r", "y", 3]]'
    (found,) = judge(script(text), "multi-register").anomalies
    assert "y=None" in found.text
    assert "x=" not in found.text


def test_counter_reads_must_be_linearizable_and_between_the_possible_minimum_and_maximum() -> None:
    text = "0 invoke add 2; 0 ok add 2; 1 invoke add 3; 2 invoke read; 2 ok read "
    assert [_anomalies("counter", text + number) for number in ("2", "5")] == [[], []]
    assert [_anomalies("counter", text + number) for number in ("1", "6")] == [
        ["out-of-bounds"],
        ["out-of-bounds"],
    ]
    assert _anomalies("counter", text + "3") == ["nonlinearizable"]
    assert _anomalies("counter", text + "3", bounds_only=True) == []
    back = text + "5; 3 invoke read; 3 ok read 2"
    assert _anomalies("counter", back) == ["nonlinearizable"]
    assert _anomalies("counter", back, bounds_only=True) == []
    assert _anomalies("counter", back.replace("1 invoke add 3;", "")) == ["out-of-bounds"]


def test_counter_checker_handles_additions_that_fail_are_negative_or_have_an_unknown_outcome() -> None:
    unknown = "0 invoke add -2; 0 info add -2; 1 invoke read; 1 ok read "
    assert _anomalies("counter", unknown + "-2") == []
    assert _anomalies("counter", unknown + "0") == []
    assert _anomalies("counter", unknown.replace("info", "fail") + "-2") == ["out-of-bounds"]
    assert _anomalies("counter", unknown.replace("info", "ok") + "0") == ["out-of-bounds"]
    assert "never read" in _unknown_verdict_note("counter", "0 invoke add 1; 0 ok add 1")


# sets

_ADDED = "0 invoke add 1; 0 ok add 1; "


def test_set_checker_detects_lost_elements_never_added_elements_and_visible_failed_additions() -> None:
    assert _anomalies("set", _ADDED + "1 invoke read; 1 ok read [1]") == []
    assert _anomalies("set", _ADDED + "1 invoke read; 1 ok read []") == ["lost"]
    assert _anomalies("set", _ADDED + "1 invoke read; 1 ok read [1, 2]") == ["unexpected"]
    assert _anomalies("set", _ADDED.replace(" ok ", " fail ") + "1 invoke read; 1 ok read [1]") == ["revived"]
    assert _anomalies("set", _ADDED.replace(" ok ", " info ") + "1 invoke read; 1 ok read [1]") == []
    assert _anomalies("set", _ADDED.replace(" ok ", " info ") + "1 invoke read; 1 ok read []") == []
    assert "never read" in _unknown_verdict_note("set", _ADDED)
    beside = "0 invoke add 1; 1 invoke read; 0 ok add 1; 1 ok read []"
    assert _anomalies("set", beside) == []
    assert _anomalies("set", "1 invoke read; 1 ok read [1]; " + _ADDED) == ["unexpected"]


def test_set_full_checker_detects_stale_reads_and_lost_or_duplicate_elements() -> None:
    stale = _ADDED + "1 invoke read; 1 ok read []; 2 invoke read; 2 ok read [1]"
    assert _anomalies("set", stale) == []
    assert _anomalies("set-full", stale) == ["stale"]
    assert _anomalies("set-full", stale, allow_stale=True) == []
    lost = _ADDED + "1 invoke read; 1 ok read [1]; 2 invoke read; 2 ok read []"
    assert _anomalies("set-full", lost) == ["lost"]
    assert _anomalies("set-full", lost, allow_stale=True) == ["lost"]
    seen_then_not = lost.replace("0 ok add 1;", "")
    assert _anomalies("set-full", seen_then_not) == ["lost"]
    assert _anomalies("set-full", _ADDED + "1 invoke read; 1 ok read [1, 1]") == ["duplicate"]
    assert "never read" in _unknown_verdict_note("set-full", _ADDED)


def test_set_full_checker_requires_reads_to_agree_on_the_order_of_additions() -> None:
    fork = "0 invoke add 1; 1 invoke add 2; 2 invoke read; 3 invoke read; 2 ok read [1]; 3 ok read [2]"
    assert _anomalies("set-full", fork) == ["incomparable-reads"]
    assert _anomalies("set-full", fork, allow_stale=True) == []
    assert _anomalies("set-full", fork.replace("[2]", "[1, 2]")) == []
    reverse = "3 invoke read; 0 invoke add 1; 0 ok add 1; 1 invoke add 2; 1 ok add 2; 3 ok read "
    assert _anomalies("set-full", reverse + "[2]") == ["causal-reverse"]
    assert [_anomalies("set-full", reverse + seen) for seen in ("[]", "[1]", "[1, 2]")] == [[], [], []]


def test_set_full_checker_accepts_operation_values_given_as_key_value_pairs() -> None:
    text = "0 invoke add [7, 1]; 0 ok add [7, 1]; 1 invoke read [7, null]; 1 ok read [7, [1]]"
    assert _anomalies("set-full", text) == []
    assert _anomalies("set-full", text.replace("[7, [1]]", "[7, []]")) == ["lost"]


# bank

_READ = '0 invoke read; 0 ok read {"0": 10, "1": 10}; 1 invoke read; 1 ok read '


@pytest.mark.parametrize(
    ("balances", "options", "kinds"),
    [
        ('{"0": 3, "1": 17}', {}, []),
        ("[[0, 3], [1, 17]]", {}, []),
        ('{"0": 3, "1": 18}', {}, ["wrong-total"]),
        ('{"0": -3, "1": 23}', {}, ["negative-balance"]),
        ('{"0": -3, "1": 23}', {"negative_allowed": True}, []),
        ('{"0": null, "1": 20}', {}, ["null-balance"]),
        ('{"0": 3, "2": 17}', {}, ["unexpected-account"]),
        ('{"0": 20}', {}, []),
        ('{"0": 20}', {"accounts": ("0", "1")}, ["missing-account"]),
        ('{"0": 3, "1": 17}', {"total": 21}, ["wrong-total", "wrong-total"]),
    ],
)
def test_bank_checker_detects_each_kind_of_anomaly(
    balances: str, options: dict[str, Any], kinds: list[str]
) -> None:
    assert _anomalies("bank", _READ + balances, **options) == kinds


def test_bank_checker_accepts_a_new_account_only_if_it_appears_in_a_transfer() -> None:
    text = (
        '0 invoke transfer {"from": 0, "to": 2, "amount": 3}; 0 info transfer; '
        + _READ
        + '{"0": 3, "1": 10, "2": 7}'
    )
    assert _anomalies("bank", text) == []
    assert _anomalies("bank", text.replace('"to": 2', '"to": 1')) == ["unexpected-account"]


def test_bank_checker_uses_row_versions_to_detect_stale_reads() -> None:
    text = (
        "0 invoke transfer; 0 ok transfer [[0, 7, 1], [1, 13, 1]]; 1 invoke read; 1 ok read "
        "[[0, 7, 1], [1, 13, 1]]; 2 invoke read; 2 ok read "
    )
    assert _anomalies("bank", text + "[[0, 7, 1], [1, 13, 1]]") == []
    assert _anomalies("bank", text + "[[0, 10, 0], [1, 10, 0]]") == ["stale-read", "stale-read"]
    assert _anomalies("bank", text + "[[0, 7, 1], [1, 14, 1]]") == ["wrong-read"]
    assert "never read" in _unknown_verdict_note("bank", "0 invoke transfer; 0 ok transfer null")


# numbers


@pytest.mark.parametrize(
    ("reads", "kinds"),
    [
        ("[0, 1, 2]", []),
        ("[0, 2, 1]", ["out-of-order"]),
        ("[0, 1, 1, 2]", ["duplicate"]),
        ("[0, 1]", ["lost"]),
        ("[0, 1, 2, 3]", ["unexpected"]),
    ],
)
def test_monotonic_checker_detects_each_kind_of_invalid_read(reads: str, kinds: list[str]) -> None:
    text = "0 invoke add; 0 ok add 1; 1 invoke add; 1 ok add 2; 2 invoke read; 2 ok read "
    assert _anomalies("monotonic", text + reads) == kinds


def test_monotonic_checker_requires_values_to_increase_in_real_time_order() -> None:
    read = "; 9 invoke read; 9 ok read [0, 1, 2, 3]"
    falling = "0 invoke add; 0 ok add 2; 1 invoke add; 1 ok add 1; 2 invoke add; 2 info add"
    assert _anomalies("monotonic", falling + read) == ["not-monotonic"]
    beside = "0 invoke add; 1 invoke add; 0 ok add 2; 1 ok add 1; 2 invoke add; 2 info add"
    assert _anomalies("monotonic", beside + read) == []
    twice = "0 invoke add; 0 ok add 1; 1 invoke add; 1 ok add 1; 9 invoke read; 9 ok read [0, 1]"
    assert _anomalies("monotonic", twice) == ["duplicate", "not-monotonic"]
    known = (
        "0 invoke add; 0 ok add 1; 9 invoke read; 9 ok read [0, 1, 5]; 1 invoke add; 1 ok add 2; 2 invoke add"
    )
    assert "not-monotonic" in _anomalies("monotonic", known)
    chosen = "0 invoke add 2; 0 ok add 2; 1 invoke add 1; 1 ok add 1; 9 invoke read; 9 ok read [1, 2]"
    assert _anomalies("monotonic", chosen) == []


def test_monotonic_checker_detects_values_that_disappear_and_optionally_skipped_numbers() -> None:
    text = "0 invoke add; 9 invoke read; 9 ok read [1]; 8 invoke read; 8 ok read []; "
    assert _anomalies("monotonic", text + "7 invoke read; 7 ok read [1]; 0 ok add 1") == ["stale"]
    assert _anomalies("monotonic", text + "0 ok add 1") == ["lost"]
    hole = "0 invoke add; 0 ok add 1; 1 invoke add; 1 ok add 3; 2 invoke read; 2 ok read [1, 3]"
    assert _anomalies("monotonic", hole) == []
    assert _anomalies("monotonic", hole, gapless=True) == ["gap"]
    assert "nothing was read" in _unknown_verdict_note("monotonic", "0 invoke add; 0 ok add 1")


def test_monotonic_checker_detects_anomalies_in_timestamped_rows() -> None:
    text = '0 invoke add 1; 0 ok add {"val": -1, "sts": "0"}; 1 invoke add 2; 1 fail add {"val": 9, "sts": "3"}; '
    read = '2 invoke read; 2 ok read [{"val": -1, "sts": "0"}, {"val": 0, "sts": "7.1"}'
    assert _anomalies("monotonic", text + read + "]") == []
    assert _anomalies("monotonic", text + read + ', {"val": 1, "sts": "7.0"}]') == ["out-of-order"]
    assert _anomalies("monotonic", text + read + ', {"val": 9, "sts": "8"}]') == ["revived"]
    assert _anomalies("monotonic", text + '2 invoke read; 2 ok read [[0, "7.1"]]') == ["lost"]
    later = '3 invoke add 3; 3 ok add {"val": 0, "sts": "7.1"}; 4 invoke add 4; 4 ok add {"val": -1, "sts": "0"}; '
    assert _anomalies("monotonic", later + read + "]") == ["not-monotonic"]


def test_ordered_ids_must_rise_unless_their_calls_overlap() -> None:
    first = '0 invoke generate "ordered"; '
    second = '1 invoke generate "ordered"; '
    assert _anomalies("unique-ids", f"{first}0 ok generate 2; {second}1 ok generate 1") == ["out-of-order"]
    assert _anomalies("unique-ids", f"{first}{second}0 ok generate 2; 1 ok generate 1") == []
    assert _anomalies("unique-ids", f"{first}0 ok generate 2; 1 invoke generate; 1 ok generate 1") == []


def test_unique_ids_checker_detects_a_duplicate_id() -> None:
    text = "0 invoke generate; 0 ok generate 1; 1 invoke generate; 1 ok generate "
    assert _anomalies("unique-ids", text + "2") == []
    assert _anomalies("unique-ids", text + "1") == ["duplicate"]
    assert _anomalies("unique-ids", text.replace("0 ok generate 1", "0 info generate 1") + "1") == []


# order


def test_sequential_checker_rejects_a_read_that_sees_a_write_but_misses_an_earlier_write() -> None:
    text = "0 invoke write 5; 0 ok write 5; 1 invoke read 5; 1 ok read "
    assert [
        _anomalies("sequential", text + f"[5, {seen}]")
        for seen in ('["5_1", "5_0"]', '[null, "5_0"]', "[null, null]")
    ] == [[], [], []]
    assert _anomalies("sequential", text + '[5, ["5_1", null]]') == ["out-of-order"]
    assert _anomalies("sequential", text + '[5, [null, "5_1", null, "5_0"]]') == ["out-of-order"]
    assert _anomalies("sequential", "0 invoke read key=1; 0 ok read key=1 [2, null, 0]") == ["out-of-order"]
    assert "nothing was read" in _unknown_verdict_note("sequential", "0 invoke write 5; 0 ok write 5")


def test_cycle_checker_rejects_pointers_that_do_not_form_one_ring_through_all_keys() -> None:
    text = "0 invoke swap 0; 0 ok swap null; 1 invoke read; 1 ok read "
    assert _anomalies("cycle", text + "[[0, 1], [1, 2], [2, 0]]") == []
    assert _anomalies("cycle", text + '{"0": "2", "1": "0", "2": "1"}') == []
    assert _anomalies("cycle", text + "[[0, 1], [1, 0], [2, 2]]") == ["broken-ring"]
    assert _anomalies("cycle", text + "[[0, 1], [1, 2], [2, 1]]") == ["broken-ring"]
    assert _anomalies("cycle", text + "[[0, 1], [1, 2], [2, 7]]") == ["broken-ring"]
    assert _anomalies("cycle", text + "[[0, 1], [1, 0]]") == []
    assert _anomalies("cycle", text + "[]") == ["broken-ring"]
    assert _anomalies("cycle", text + "[[0, 1], [1, 0]]", keys=3) == ["broken-ring"]
    fewer = "; 2 invoke read; 2 ok read [[0, 1], [1, 0]]"
    assert _anomalies("cycle", text + "[[0, 1], [1, 2], [2, 0]]" + fewer) == ["broken-ring"]
    assert _anomalies("cycle", text + "[[0, 1], [1, 2], [2, 0], [2, 0]]") == ["broken-ring"]
    assert "never read" in _unknown_verdict_note("cycle", "0 invoke swap 0; 0 ok swap null")


_ROWS = "[[-1, 0, 0, 5], [0, 7, 0, 5]]"
_SIDE = "[[1, 3], [2, 3]]"


@pytest.mark.parametrize(
    ("look", "kinds"),
    [
        (f"[{_ROWS}, [[-1, 0], [0, 7]], [[0, [0]]], {_SIDE}]", []),
        (f"[{_ROWS}, null, [], null]", []),
        ("[[[0, 7, 0, 5]], null, [], null]", ["half-altered"]),
        ("[[[-1, 0, 0, 5], [0, 7, 0]], null, [], null]", ["half-altered"]),
        ("[[[-1, 0, 0, 5], [0, 7, 1, 5]], null, [], null]", ["half-altered"]),
        (f"[{_ROWS}, [[-1, 0]], [], null]", ["index-differs"]),
        (f"[{_ROWS}, null, [[0, []]], null]", ["index-differs"]),
        (f"[{_ROWS}, null, [], [[1, 3], [2, 4]]]", ["side-differs"]),
        ("[[[-1, 0, 0, 5], [0, 8, 0, 5]], null, [], null]", ["nonlinearizable"]),
        ("[[[-1, 0, 0, 6], [0, 7, 0, 6]], null, [], null]", ["nonlinearizable"]),
    ],
)
def test_schema_change_checker_detects_each_kind_of_anomaly(look: str, kinds: list[str]) -> None:
    text = (
        "0 invoke put key=0 7; 0 ok put key=0 7; 0 invoke column 5; 0 ok column 5; 0 invoke side 3; 0 ok side 3; "
        "0 invoke index; 0 ok index; 1 invoke look; 1 ok look "
    )
    assert _anomalies("schema", text + look) == kinds
    assert "no completed look operation" in _unknown_verdict_note(
        "schema", text.partition("; 1 invoke look")[0]
    )


def test_queue_checker_requires_each_element_to_be_delivered_exactly_once() -> None:
    text = "0 invoke enqueue 1; 0 ok enqueue 1; 1 invoke enqueue 2; 1 ok enqueue 2; 2 invoke dequeue; 2 ok dequeue 1; "
    assert _anomalies("total-queue", text + "3 invoke drain; 3 ok drain [2]") == []
    assert _anomalies("total-queue", text + "3 invoke drain; 3 ok drain []") == ["lost"]
    assert _anomalies("total-queue", text + "3 invoke drain; 3 ok drain [2, 1]") == ["duplicate"]
    assert _anomalies("total-queue", text + "3 invoke drain; 3 ok drain [2, 3]") == ["unexpected"]
    failed = text.replace("0 ok enqueue", "0 fail enqueue")
    assert _anomalies("total-queue", failed + "3 invoke drain; 3 ok drain [2]") == ["revived"]
    assert "may have taken" in _unknown_verdict_note("total-queue", text + "3 invoke dequeue; 3 info dequeue")
    assert "may have taken" in _unknown_verdict_note("total-queue", text + "3 invoke drain; 3 info drain")


# all models


@pytest.mark.parametrize(
    ("model", "text", "message"),
    [
        ("register", "0 invoke swap 1", "operation 0: unknown function 'swap'"),
        ("register", "0 invoke cas 1", "expected \\[old, new\\]"),
        ("register", "0 ok read 1", "process 0 has a completion without an invocation"),
        ("kv", "0 invoke put 5", "expected a string"),
        ("counter", '0 invoke add "x"', "expected a number"),
        ("multi-register", "0 invoke txn 5", "is not a list"),
        ("multi-register", '0 invoke txn [["x", 1, 2]]', "is not a list"),
        ("set", "0 invoke read; 0 ok read 5", "did not return a list"),
        ("monotonic", "0 invoke read; 0 ok read 5", "did not return a list"),
        ("monotonic", '0 invoke read; 0 ok read ["x"]', "neither a number nor a row"),
        ("monotonic", '0 invoke read; 0 ok read [[1, "x"]]', "timestamp"),
        ("sequential", "0 invoke read; 0 ok read 5", "expected \\[key"),
        ("cycle", "0 invoke read; 0 ok read 5", "expected \\[\\[key"),
        ("bank", "0 invoke read; 0 ok read 5", "expected accounts"),
        ("bank", '0 invoke read; 0 ok read {"0": "x"}', "is not a number"),
        (
            "bank",
            "0 invoke transfer; 0 ok transfer 5; 0 invoke read; 0 ok read [[0, 1, 1]]",
            "expected two rows",
        ),
        ("schema", "0 invoke look; 0 ok look 5", "must return four values"),
        ("total-queue", "0 invoke drain; 0 ok drain 5", "did not return a list"),
    ],
)
def test_malformed_history_raises_a_descriptive_error(model: str, text: str, message: str) -> None:
    with pytest.raises(HistoryError, match=message):
        judge(script(text), model)


@pytest.mark.parametrize("model", sorted(MODELS))
def test_empty_history_has_no_anomalies(model: str) -> None:
    assert not judge([], model).anomalies


def test_model_aliases_resolve_to_known_models() -> None:
    assert set(ALIASES.values()) <= set(MODELS)
    assert judge([], "list-append").model == "append"


def test_initial_value_of_the_wrong_type_is_rejected() -> None:
    for model, text in (("kv", "0 invoke get; 0 ok get"), ("counter", "0 invoke read; 0 ok read 1")):
        with pytest.raises(HistoryError, match="the initial value"):
            judge(script(text), model, Options(initial=[1]))
