"""How the retry filter and the tap follow transaction blocks by the text of the statements."""

from __future__ import annotations

import pytest

from txndb.tools.transaction_blocks import Command, TransactionBlock, commands_in


def follow(block: TransactionBlock, sql: str) -> list[tuple[int, bool]]:
    """Return each statement's position in its block, and whether it commits."""
    steps = []
    for command in commands_in(sql):
        commits = block.follow(command)
        steps.append((block.statement_number, commits))
    return steps


def test_statements_are_classified_by_their_first_words():
    examples = {
        Command.BEGIN: ["begin", "START TRANSACTION READ ONLY", "/* COMMIT; */ BEGIN", " ; BEGIN;"],
        Command.COMMIT: ["COMMIT", "-- ROLLBACK\nend work"],
        Command.ROLLBACK: ["ROLLBACK", "abort", "ROLLBACK /* TO a */"],
        Command.WRITE: ["DELETE FROM t", "CALL p()", "WITH a AS (SELECT 1)\nINSERT INTO t TABLE a"],
        Command.OTHER: [
            "ROLLBACK TO a",
            "ROLLBACK WORK TO SAVEPOINT a",
            "SELECT '; COMMIT'",
            "DO $$BEGIN NULL; END$$",
            "WITH a AS (SELECT 1) SELECT * FROM t FOR UPDATE",
            "BEGINNING",
        ],
    }
    for command, statements in examples.items():
        for sql in statements:
            assert list(commands_in(sql)) == [command], sql


def test_empty_query_has_no_commands():
    assert list(commands_in(" ; -- BEGIN")) == []


def test_rollback_is_not_confused_by_the_next_statement():
    assert list(commands_in("ROLLBACK; SET a TO 1")) == [Command.ROLLBACK, Command.OTHER]


def test_only_commit_commits_in_a_block():
    block = TransactionBlock()
    assert follow(block, "BEGIN; DELETE FROM t; ROLLBACK TO a") == [(0, False), (1, False), (2, False)]
    assert block.is_open
    assert follow(block, "COMMIT") == [(3, True)]
    assert not block.is_open


def test_only_writes_commit_outside_a_block():
    steps = follow(TransactionBlock(), "BEGIN; ROLLBACK; SELECT 1; COMMIT; DELETE FROM t")
    assert steps == [(0, False), (1, False), (0, False), (0, False), (0, True)]


def test_each_block_numbers_its_statements_from_one():
    steps = follow(TransactionBlock(), "BEGIN; SELECT 1; COMMIT; BEGIN; SELECT 1")
    assert [number for number, _ in steps] == [0, 1, 2, 0, 1]


@pytest.mark.parametrize(("status", "is_open"), [("I", False), ("T", True), ("E", True)])
def test_status_of_the_server_corrects_the_prediction(status, is_open):
    for sql in ("BEGIN", "BEGIN; COMMIT AND CHAIN"):
        block = TransactionBlock()
        follow(block, sql)
        block.on_ready(status)
        assert block.is_open == is_open
