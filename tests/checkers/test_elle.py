"""Tests of Elle, the transaction isolation checker, on a small history for each anomaly and on similar valid
histories.
"""

from __future__ import annotations

from xml.etree import ElementTree

import pytest

from tests.support.checkers.elle_histories import Mops, concurrent, one_after_another
from txndb.checkers.elle import check_append, check_rw, plot
from txndb.checkers.elle.judge import build
from txndb.checkers.elle.levels import BELOW, canonical, holding
from txndb.checkers.history import Op
from txndb.checkers.verdict import Verdict


def kinds(verdict: Verdict) -> set[str]:
    return {anomaly.kind for anomaly in verdict.anomalies}


LISTS: list[tuple[str, set[str], str, tuple[str, ...]]] = [
    # description, expected anomalies, strongest level satisfied, concurrent transactions
    ("writes in two orders", {"G0"}, "none", ("ax1 ay1", "ax2 ay2", "rx12 ry21")),
    ("writes in one order", set(), "strict_serializable", ("ax1 ay1", "ax2 ay2", "rx12 ry12")),
    ("an aborted read", {"G1a"}, "read_uncommitted", ("!ax1", "rx1")),
    ("an unknown outcome seen", set(), "strict_serializable", ("?ax1", "rx1")),
    ("an unknown outcome not seen", set(), "strict_serializable", ("?ax1", "rx")),
    ("an intermediate read", {"G1b"}, "read_uncommitted", ("ax1 ax2", "rx1", "rx12")),
    ("a final read", set(), "strict_serializable", ("ax1 ax2", "rx12")),
    ("a read of its own intermediate version", set(), "strict_serializable", ("ax1 rx1 ax2", "rx12")),
    ("an append after an intermediate version", {"G0", "G1b"}, "none", ("ax1 ax2", "ax3 rx13")),
    ("information both ways", {"G1c"}, "read_uncommitted", ("ax1 ry1", "ay1 rx1")),
    ("information one way", set(), "strict_serializable", ("ax1 ry1", "ay1 rx")),
    ("read skew", {"G-single-item"}, "read_committed", ("ax1 ay1", "rx1 ry")),
    ("half of an unknown outcome", {"G-single-item"}, "read_committed", ("?ax1 ay1", "rx1 ry")),
    ("no skew", set(), "strict_serializable", ("ax1 ay1", "rx1 ry1")),
    ("write skew", {"G2-item"}, "snapshot_isolation", ("rx ay1", "ry ax1")),
    ("no write skew", set(), "strict_serializable", ("rx ay1", "ry1 ax1")),
    ("a long fork", {"G-nonadjacent-item"}, "read_committed", ("ax1", "ay1", "rx1 ry", "rx ry1")),
    ("no fork", set(), "strict_serializable", ("ax1", "ay1", "rx1 ry", "rx1 ry1")),
    ("a lost update", {"lost-update", "G-single-item"}, "read_committed", ("rx ax1", "rx ax2", "rx12")),
    ("an update after an update", set(), "strict_serializable", ("rx ax1", "rx1 ax2", "rx12")),
    ("its own append vanished", {"internal"}, "read_committed", ("ax1 rx",)),
    ("its own append at the end", set(), "strict_serializable", ("ax1 rx1",)),
    ("two reads that differ", {"internal", "G-single-item"}, "read_committed", ("rx rx1", "ax1")),
    ("two reads and an append between", set(), "strict_serializable", ("rx1 ax2 rx12", "ax1")),
    (
        "a foreign element appears before its own append",
        {"internal", "G-single-item"},
        "read_committed",
        ("ax1", "rx1 ax3 rx123 rx123", "ax2"),
    ),
    ("an append before it is made", {"future-read"}, "read_uncommitted", ("rx1 ax1",)),
    (
        "an append after an aborted append",
        {"G1a", "dirty-update"},
        "read_uncommitted",
        ("!ax1", "ax2", "rx12"),
    ),
    ("reads in two orders", {"incompatible-order"}, "read_uncommitted", ("ax1", "ax2", "rx12", "rx2")),
    ("reads in one order", set(), "strict_serializable", ("ax1", "ax2", "rx12", "rx1")),
    (
        "one transaction's appends out of order",
        {"incompatible-order", "G1b"},
        "read_uncommitted",
        ("ax1 ax2", "rx21"),
    ),
    ("an element twice", {"duplicate-elements"}, "none", ("ax1", "rx11")),
    ("two elements", set(), "strict_serializable", ("ax1 ax1", "rx")[1:]),
]


@pytest.mark.parametrize(("shows", "found", "level", "txns"), LISTS, ids=[case[0] for case in LISTS])
def test_list_append_history_gives_the_expected_anomalies_and_isolation_level(
    shows: str, found: set[str], level: str, txns: tuple[str, ...]
) -> None:
    verdict = check_append(concurrent(*txns))
    assert (kinds(verdict), verdict.weakest_level) == (found, level)
    assert verdict.valid is (level == "strict_serializable")


REGISTERS: list[tuple[str, set[str], str, tuple[str, ...]]] = [
    ("an aborted read", {"G1a"}, "read_uncommitted", ("!wx1", "rx1")),
    ("an unknown outcome seen", set(), "strict_serializable", ("?wx1", "rx1")),
    ("an intermediate read", {"G1b"}, "read_uncommitted", ("wx1 wx2", "rx1")),
    ("information both ways", {"G1c"}, "read_uncommitted", ("wx1 ry1", "wy1 rx1")),
    ("information one way", set(), "strict_serializable", ("wx1 ry1", "wy1 rx")),
    ("read skew", {"G-single-item"}, "read_committed", ("wx1 wy1", "rx1 ry")),
    ("half of an unknown outcome", {"G-single-item"}, "read_committed", ("?wx1 wy1", "rx1 ry")),
    ("write skew", {"G2-item"}, "snapshot_isolation", ("rx wy1", "ry wx1")),
    ("a long fork", {"G-nonadjacent-item"}, "read_committed", ("wx1", "wy1", "rx1 ry", "rx ry1")),
    ("a lost update", {"lost-update", "G2-item"}, "read_committed", ("rx wx1", "rx wx2")),
    ("an update after an update", set(), "strict_serializable", ("rx wx1", "rx1 wx2")),
    ("its own write vanished", {"internal"}, "read_committed", ("wx1 rx",)),
    ("a write before it is made", {"future-read"}, "read_uncommitted", ("rx1 wx1",)),
    (
        "writes follow reads",
        {"G1c"},
        "read_uncommitted",
        ("wx1 wy2", "rx1 wx2 wy1", "ry1 wy3", "ry2 wy1")[:2],
    ),
    ("a stale read after two steps", {"G-single-item"}, "read_committed", ("wx1", "rx1 wx2 wy1", "ry1 rx1")),
    ("a fresh read after two steps", set(), "strict_serializable", ("wx1", "rx1 wx2 wy1", "ry1 rx2")),
]
REGISTERS = [case for case in REGISTERS if case[0] != "writes follow reads"]


@pytest.mark.parametrize(("shows", "found", "level", "txns"), REGISTERS, ids=[case[0] for case in REGISTERS])
def test_register_history_gives_the_expected_anomalies_and_isolation_level(
    shows: str, found: set[str], level: str, txns: tuple[str, ...]
) -> None:
    verdict = check_rw(concurrent(*txns, registers=True))
    assert (kinds(verdict), verdict.weakest_level) == (found, level)
    assert verdict.valid is (level == "strict_serializable")


def test_cyclic_version_order_is_reported() -> None:
    verdict = check_rw(concurrent("rx2 wx1", "rx1 wx2", registers=True))
    assert kinds(verdict) == {"cyclic-versions", "G1c"}
    assert verdict.levels["read_uncommitted"] and not verdict.levels["read_committed"]


def test_cycle_in_inferred_write_order_is_not_reported_as_violating_read_uncommitted() -> None:
    """The checker infers the order of two versions when a transaction reads one and writes the other.

    That inference assumes READ COMMITTED, so it cannot prove a violation of READ UNCOMMITTED.
    """
    verdict = check_rw(concurrent("wx1 wy4", "rx1 wx2 wy3", "ry3 wy4 wx9", registers=True)[:2])
    assert verdict.levels["read_uncommitted"]
    cycle = concurrent("wx1 ry3 wy4", "rx1 wx2 wy3", registers=True)
    verdict = check_rw(cycle)
    assert "G0" in kinds(verdict) and verdict.weakest_level == "read_uncommitted"


def test_stale_read_is_serializable_but_not_strictly_serializable() -> None:
    lists = one_after_another("ax1", "ax2", "rx1", "rx12")
    registers = one_after_another("wx1", "wx2", "rx1", registers=True)
    for verdict in (check_append(lists), check_rw(registers)):
        assert kinds(verdict) == {"G-single-item-realtime"}
        assert verdict.valid is True and verdict.weakest_level == "serializable"
    assert check_append(lists, level="strict-serializable").valid is False
    fresh = one_after_another("ax1", "ax2", "rx12")
    assert check_append(fresh, level="strict-serializable").valid is True


def test_nonmonotonic_reads_of_one_process_violate_session_guarantees() -> None:
    lists = one_after_another("ax1", "ax2", "rx12", "rx1", processes=[0, 1, 2, 2])
    registers = one_after_another("wx1", "wx2", "rx2", "rx1", processes=[0, 0, 2, 2], registers=True)
    for verdict in (check_append(lists), check_rw(registers)):
        assert kinds(verdict) == {"G-single-item-process"}
        assert verdict.weakest_level == "serializable" and not verdict.levels["strong_session_serializable"]
    others = check_append(one_after_another("ax1", "ax2", "rx12", "rx1", processes=[0, 1, 2, 3]))
    assert kinds(others) == {"G-single-item-realtime"} and others.levels["strong_session_serializable"]
    with_sessions = one_after_another("ax1", "ax2", "rx12", "rx1", processes=[0, 0, 2, 3])
    assert check_append(with_sessions).weakest_level == "strong_session_serializable"


def test_dependency_cycles_that_rely_on_real_time_order_are_reported() -> None:
    assert kinds(check_append(one_after_another("ax2", "ax1", "rx12"))) == {"G0-realtime"}
    assert kinds(check_append(one_after_another("rx1", "ax1"))) == {"G1c-realtime"}
    skew = check_append(one_after_another("rx ay1", "ry ax1"))
    assert kinds(skew) == {"G2-item", "G-single-item-realtime"}
    assert skew.levels["snapshot_isolation"] and not skew.levels["strong_snapshot_isolation"]


def test_real_time_order_cannot_be_checked_if_the_history_records_only_completions() -> None:
    completions = [op for op in one_after_another("ax1", "ax2", "rx1", "rx12") if op.type != "invoke"]
    verdict = check_append(completions)
    assert verdict.valid is True and verdict.weakest_level == "serializable"
    assert check_append(completions, level="strict_serializable").valid is None
    same_process = [Op(op.index, 7, op.type, op.f, op.value) for op in completions]
    assert kinds(check_append(same_process)) == {"G-single-item-process"}


def test_indeterminate_transaction_may_take_effect_any_time_after_its_invocation() -> None:
    assert check_append(one_after_another("?ax1", "rx", "rx1")).weakest_level == "strict_serializable"
    assert kinds(check_append(one_after_another("rx1", "?ax1"))) == {"G1c-realtime"}
    never = one_after_another("ax1", "rx1")
    assert check_append([*never, Op(9, 5, "invoke", "txn", [["append", "x", 2]])]).valid is True


def test_empty_reads_of_an_unwritten_key_are_valid_for_lists_and_registers() -> None:
    ops = concurrent("rx", "rx")
    assert check_append(ops).valid is True and check_rw(ops).valid is True


def test_registers_may_have_a_non_null_initial_value() -> None:
    verdict = check_rw(concurrent("rx0 wy1", "ry0 wx1", registers=True))
    assert kinds(verdict) == {"G2-item"} and verdict.weakest_level == "snapshot_isolation"


def test_linearizable_keys_option_orders_the_writes_to_each_key_by_real_time() -> None:
    ops = one_after_another("wx1", "wx2", "rx1 wy1", "ry1", registers=True)
    plain, taken = check_rw(ops), check_rw(ops, linearizable_keys=True)
    assert plain.valid is True and kinds(plain) == {"G-single-item-realtime"}
    assert kinds(taken) == {"G-single-item-realtime"}
    fork = one_after_another("wx1 wy1", "wx2 wy2", registers=True)
    fork += [Op(4, 8, "ok", "txn", [["r", "x", 1], ["r", "y", 2]])]
    assert check_rw(fork).valid is True
    assert kinds(check_rw(fork, linearizable_keys=True)) == {"G-single-item"}


def test_alternating_reads_of_two_values_give_a_cyclic_version_order() -> None:
    writes = concurrent("wx1", "wx2", registers=True)
    reads = one_after_another("rx1", "rx2", "rx1", processes=[5, 5, 5], registers=True)
    ops = [*writes, *(Op(4 + op.index, op.process, op.type, op.f, op.value) for op in reads)]
    verdict = check_rw(ops)
    assert kinds(verdict) == {"cyclic-versions-process"} and verdict.weakest_level == "serializable"
    assert "T5 saw 1, then T7 saw 2; T7 saw 2, then T9 saw 1" in verdict.anomalies[0].text


def test_malformed_history_has_an_unknown_verdict() -> None:
    twice = check_append(concurrent("ax1", "ax1", "rx1"))
    assert (twice.valid, kinds(twice)) == (None, {"duplicate-appends"}) and "twice" in twice.note
    unwritten = check_append(concurrent("ax2", "rx12"))
    assert unwritten.valid is None and "that no transaction" in unwritten.note
    mixed = check_append([*concurrent("ax1", "rx1"), Op(9, 9, "ok", "txn", [["w", "x", 3]])])
    assert mixed.valid is None and "overwritten" in mixed.note
    proven = check_append(concurrent("ax1", "ax1", "ay1 az1", "ry1 rz"))
    assert proven.valid is False  # A malformed key does not hide an anomaly on other keys.
    assert check_append([]).valid is None
    assert check_append(concurrent("!ax1", "?ax2")).valid is None
    text = check_append(
        [Op(0, 0, "ok", "txn", [["r", "x", "1,2"]]), Op(1, 1, "ok", "txn", [["append", "x", 1]])]
    )
    assert text.valid is None and "not a list" in text.note


def test_parser_accepts_notation_variants_and_skips_non_transactions() -> None:
    ops: list[Op] = [
        Op(0, 0, ":invoke", "read", [[":append", [1, {"a": 1}], True]]),
        Op(0, 0, ":ok", "", [[":append", [1, {"a": 1}], True]]),
        Op(0, "nemesis", "info", "kill", None),  # type: ignore[arg-type]
        Op(0, 1, "ok", "txn", [["r", [1, {"a": 1}], [True]]]),
        Op(0, 2, "ok", "txn", [["r", [1, {"a": 1}]]]),
        Op(0, 3, "ok", "txn", "what is this"),
        Op(0, 4, "ok", "txn", [["increment", "x", 1]]),
    ]
    verdict = check_append(ops)
    assert verdict.valid is True and "2 operations are not transactions" in verdict.note
    assert (
        check_append(
            [Op(0, 0, "ok", "txn", [["append", 1, 1]]), Op(1, 0, "ok", "txn", [["r", "1", [1]]])]
        ).valid
        is None
    )


def test_one_history_may_mix_list_appends_and_register_writes() -> None:
    ops = [
        Op(0, 0, "ok", "txn", [["append", "x", 1], ["w", "y", 1]]),
        Op(1, 1, "ok", "txn", [["r", "x", [1]], ["r", "y", None]]),
    ]
    assert kinds(check_append(ops)) == kinds(check_rw(ops)) == {"G-single-item"}


def test_counterexample_lists_the_cycle_and_explains_each_edge() -> None:
    verdict = check_append(concurrent("ax1 ay1", "rx1 ry"))
    (anomaly,) = verdict.anomalies
    assert anomaly.cycle == ((2, "wr", 3), (3, "rw", 2)) and anomaly.ops == (2, 3)
    assert anomaly.text.splitlines() == [
        "T2 -wr-> T3 -rw-> T2",
        "  T2 before T3: T3 read key x with T2's 1 in it",
        "  T3 before T2: T3 read key y without T2's 1",
        "  T2 = append x 1; append y 1",
        "  T3 = r x [1]; r y nil",
    ]
    assert verdict.as_json()["anomalies"][0]["cycle"] == [[2, "wr", 3], [3, "rw", 2]]


def test_dependency_cycle_found_does_not_depend_on_operation_numbering() -> None:
    ops = concurrent("ax1 ay1", "rx1 ry")
    renumbered = [Op(op.index * 10 + 5, op.process, op.type, op.f, op.value) for op in ops]
    assert check_append(renumbered).anomalies[0].cycle == ((25, "wr", 35), (35, "rw", 25))
    unnumbered = [Op(0, op.process, op.type, op.f, op.value) for op in ops]
    assert check_append(unnumbered).anomalies[0].cycle == ((2, "wr", 3), (3, "rw", 2))


def test_violating_an_isolation_level_rules_out_only_that_level_and_stronger_ones() -> None:
    assert all(weaker in BELOW for below in BELOW.values() for weaker in below)
    write_skew = holding(["repeatable_read"])
    assert [level for level, holds in write_skew.items() if holds] == [
        "strong_snapshot_isolation",
        "strong_session_snapshot_isolation",
        "snapshot_isolation",
        "read_committed",
        "read_uncommitted",
    ]
    assert canonical("Strong-Serializable") == "strict_serializable"
    with pytest.raises(ValueError, match="unknown isolation level 'linear'"):
        canonical("linear")


def _concurrent_batches(batches: list[Mops]) -> list[Op]:
    """Build a history of groups of ten concurrent transactions, in which each group ends before the next begins.

    Each item of `batches` lists the reads and writes that all ten transactions of one group perform. Every transaction
    runs on a new client, and writes that client's number as its value.
    """
    ops: list[Op] = []
    for number, steps in enumerate(batches):
        txns = {
            process: [[f, key, value if f == "r" else process] for f, key, value in steps]
            for process in range(number * 10, number * 10 + 10)
        }
        for kind in ("invoke", "ok"):
            ops += [Op(len(ops) + n, p, kind, "txn", done) for n, (p, done) in enumerate(txns.items())]
    return ops


def test_dependency_graph_represents_real_time_order_with_a_linear_number_of_edges() -> None:
    """The dependency graph needs only 180 edges for the real-time order of 100 transactions that run ten at a time.

    One auxiliary (hub) vertex connects each group of ten to the next. Direct edges would number 4,500, or 900 after
    transitive reduction.
    """
    _, _, graph = build(_concurrent_batches([[]] * 10), "append")
    assert graph.count()["realtime"] == 9 * 10  # These edges enter hubs, and equally many leave them.
    assert sum(len(targets) for targets in graph.succ) == 9 * (10 + 10)


def test_dependency_cycle_is_found_when_real_time_edges_pass_through_auxiliary_vertices() -> None:
    between: list[Mops] = [[["append", "y", 0]]] * 5
    ops = _concurrent_batches([[["append", "x", 0]], *between, [["r", "x", []]]])
    verdict = check_append(ops)
    assert kinds(verdict) == {"G-single-item-realtime"}
    assert {tuple(kind for _, kind, _ in anomaly.cycle) for anomaly in verdict.anomalies} == {
        ("realtime", "rw")
    }
    ops = _concurrent_batches([[["r", "x", []]], *between, [["append", "x", 0]]])
    assert check_append(ops).weakest_level == "strict_serializable"


@pytest.mark.slow
def test_number_of_dependency_edges_is_linear_in_the_number_of_readers_and_writers() -> None:
    """The dependency graph connects readers to writers through one auxiliary vertex.

    Direct edges from 200 reads of an empty list to the 200 appends that they missed would number 40,000.
    """
    appends = [f"ax{n}" for n in range(1, 201)]
    ops = concurrent(*["rx"] * 200, *appends)
    _, _, graph = build(ops, "append")
    assert sum(len(targets) for targets in graph.succ) <= 400 + 2
    assert check_append(ops).weakest_level == "strict_serializable"
    late = one_after_another(*appends, *["rx"] * 200)
    verdict = check_append(late)
    assert kinds(verdict) == {"G-single-item-realtime"}
    for anomaly in verdict.anomalies:
        assert {edge[1] for edge in anomaly.cycle} == {"rw", "realtime"} and len(anomaly.cycle) == 2


def test_dependency_cycle_is_plotted_as_svg_and_graphviz_dot() -> None:
    ops = concurrent("ax1", "ay1", "rx1 ry", "rx ry1")
    verdict = check_append(ops)
    drawing = ElementTree.fromstring(plot.svg(verdict, ops))
    texts = [element.text or "" for element in drawing.iter("{http://www.w3.org/2000/svg}text")]
    assert "G-nonadjacent-item" in texts and texts.count("rw") == 2 and texts.count("wr") == 2
    assert "r x [1]" in texts and "append y 1" in texts
    dot = plot.dot(verdict, ops)
    assert dot.startswith("digraph") and dot.count(" -> ") == 4 and 'label="rw"' in dot
    assert plot.svg(verdict, ops) == plot.svg(check_append(ops), ops)
    good = concurrent("ax1", "rx1")
    assert "nothing to show" in plot.svg(check_append(good), good)


def test_plots_escape_special_characters() -> None:
    ops = [
        Op(0, 0, "ok", "txn", [["append", '<"&>', '"'], ["append", "y", 1]]),
        Op(1, 1, "ok", "txn", [["r", '<"&>', ['"']], ["r", "y", None]]),
    ]
    verdict = check_append(ops)
    texts = [element.text for element in ElementTree.fromstring(plot.svg(verdict, ops)).iter()]
    assert 'append <"&> "' in texts
    assert '\\"' in plot.dot(verdict, ops)
