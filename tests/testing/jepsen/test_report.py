"""Tests of what `txndb jepsen` reports: operation history, injected faults, statistics, plot and node tracebacks."""

from __future__ import annotations

import xml.etree.ElementTree as ElementTree
from pathlib import Path

import msgspec

from txndb.checkers.history import History
from txndb.checkers.reader import read_history
from txndb.testing.jepsen.fleet import tracebacks
from txndb.testing.jepsen.nemesis import Journal, JournalEntry
from txndb.testing.jepsen.plot import LEFT, RIGHT, WIDTH, draw, points
from txndb.testing.jepsen.report import by_f, fault_counts, longest_gap_ms, lost_writes
from txndb.testing.jepsen.run import line_of


def history() -> History:
    made = History()
    for process, kind, f, value, key, at_us in (
        (0, "invoke", "txn", [["append", 1, 7], ["r", 1, None]], None, 1_000),
        (1, "invoke", "txn", [["append", 1, 8]], None, 2_000),
        (0, "ok", "txn", [["append", 1, 7], ["r", 1, [7]]], None, 51_000),
        (1, "info", "txn", [["append", 1, 8]], None, 900_000),
        (1_000_000, "invoke", "txn", [["r", 1, None]], None, 2_000_000),
        (1_000_000, "ok", "txn", [["r", 1, [7]]], None, 2_100_000),
    ):
        made.add(process, kind, f, value, key, at_us, "08007: lost" if kind == "info" else None)
    return made


def test_jepsen_report_has_operation_counts_fault_counts_and_the_longest_time_without_a_success() -> None:
    ops = history().ops
    assert by_f(ops) == {"txn": {"ok": 2, "fail": 0, "info": 1}}
    assert lost_writes("append", ops) == 0, "an unacknowledged write does not count as lost"
    assert longest_gap_ms(ops, 0.0, 3.0) == 2_049
    assert fault_counts([JournalEntry(0, 1, "kill", ""), JournalEntry(0, 0, "note", "")]) == {"kill": 1}


def test_acknowledged_append_missing_from_the_final_read_is_counted_as_a_lost_write() -> None:
    ops = history().ops
    ops[-1].value = [["r", 1, [8]]]
    assert lost_writes("append", ops) == 1


def test_acknowledged_set_element_missing_from_the_final_read_is_counted_as_a_lost_write() -> None:
    made = History()
    for element in (3, 4):
        made.add(element, "ok", "add", element, 0, 0)
    made.add(1_000_000, "ok", "read", [4], 0, 0)
    assert lost_writes("set", made.ops) == 1 and lost_writes("bank", made.ops) == 0


def test_saved_history_is_readable_by_txndb_check() -> None:
    lines = b"\n".join(line_of(op) for op in history().ops)
    ops = read_history(lines)
    assert [(op.index, op.process, op.type) for op in ops] == [
        (op.index, op.process, op.type) for op in history().ops
    ]
    assert ops[3].error == "08007: lost" and msgspec.json.decode(lines.splitlines()[2])["time"] == 51_000_000


def test_plot_shows_operations_and_fault_intervals() -> None:
    faults = [JournalEntry(0.5, 1.5, "kill", "nodes <1>"), JournalEntry(1.0, 0.0, "partition", "still on")]
    picture = draw("append & more", history().ops, [*faults, JournalEntry(1, 1, "note", "healed")])
    root = ElementTree.fromstring(picture)
    tags = [element.tag.rpartition("}")[2] for element in root.iter()]
    assert tags.count("circle") == 3 and tags.count("polyline") == 3
    titles = [element.text or "" for element in root.iter() if element.tag.endswith("title")]
    assert titles[0].startswith("kill: nodes <1>") and len(titles) == 2
    places = [float(e.attrib["cx"]) for e in root.iter() if e.tag.endswith("circle")]
    assert places[0] < places[1] < places[2] and all(LEFT <= x <= WIDTH - RIGHT for x in places)


def test_plot_of_an_empty_history_is_valid_xml() -> None:
    assert points([]) == []
    ElementTree.fromstring(draw("nothing", [], []))


def test_fault_journal_writes_one_json_line_per_event(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "nemesis.jsonl", began_s=0.0)
    fault = journal.begin("kill", "nodes [1]")
    journal.note("node 2 did not come up")
    assert fault.to_s == 0.0
    journal.end(fault)
    journal.close()
    lines = [msgspec.json.decode(line) for line in (tmp_path / "nemesis.jsonl").read_bytes().splitlines()]
    assert [(line["event"], line["kind"]) for line in lines] == [
        ("begin", "kill"),
        ("note", "note"),
        ("end", "kill"),
    ]
    assert journal.entries[0] is fault and fault.to_s >= fault.from_s > 0


STAMP = "2026-11-20T17:02:46.122Z"


def test_traceback_in_a_node_log_is_reported(tmp_path: Path) -> None:
    log = tmp_path / "node.log"
    log.write_text(
        f'{STAMP} well\n{STAMP} connection 3 ended by a fault\nTraceback (most recent call last):\n  File "x"\n'
        f"KeyError: 5\n\nDuring handling of the above exception, another exception occurred:\n\nTraceback (most\n"
        f'  File "y"\ntxndb.exceptions.InternalError: half\n{STAMP} goes on\n'
    )
    (found,) = tracebacks([(2, log), (3, tmp_path / "none")])
    assert found == (
        f"node 2 logged a traceback: {STAMP} connection 3 ended by a fault … txndb.exceptions.InternalError: half"
    )


def test_traceback_is_not_reported_when_a_node_stops_on_a_fatal_storage_error(tmp_path: Path) -> None:
    log = tmp_path / "node.log"
    log.write_text(
        f'{STAMP} Exception in callback\nhandle: <Handle>\nTraceback (most recent call last):\n  File "x"\n'
        "Exception: IO error: No space left\n\nThe above exception was the direct cause of the following exception:\n"
        f'\nTraceback (most recent call last):\n  File "y"\ntxndb.exceptions.StoreError: a write failed\n'
        f"{STAMP} fatal: …\n"
    )
    assert tracebacks([(1, log)]) == []
