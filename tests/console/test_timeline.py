"""Tests that the HTML timeline of a simulation shows why statements were slow, and escapes their SQL text."""

from __future__ import annotations

import json
import re

import pytest

from txndb.console.timeline import Statement, Timeline, timeline_page
from txndb.sim.canaries.scenes import Scene
from txndb.sim.recording import recorded
from txndb.sim.run import NODE_PARTS, Request, run_options


@pytest.mark.slow
def test_timeline_shows_why_statements_were_slow_and_recording_does_not_alter_the_simulation():
    options = Request("crash,net,disk,clock", "bank", 3, 5.0).options(2)
    with recorded() as timeline:
        report, _ = run_options(options, NODE_PARTS)
    assert report.trace_hash == run_options(options, NODE_PARTS)[0].trace_hash
    timeline.explain()
    marks, statements = timeline.marks, timeline.statements
    assert [one.start_us for one in statements] == sorted(one.start_us for one in statements)
    assert all(0 <= one.start_us <= one.end_us <= timeline.end_us for one in (*marks, *statements))
    causes = {marks[index].kind for one in statements if one.is_slow for index in one.causes}
    assert {"down", "network", "election"} <= causes
    assert all(one.waited_for for one in statements if one.is_slow)
    reset = [one for one in statements if one.error == "connection reset"]
    assert reset
    for one in reset:
        assert any(
            marks[index].lane == one.lane and marks[index].kind in ("down", "starting")
            for index in one.causes
        )
    assert any(step.lane != one.lane for one in statements for step in one.steps)


def test_sql_text_cannot_inject_html_into_the_timeline_page():
    timeline, hostile = Timeline(), "</script><img src=x>"
    timeline.statements.append(Statement(1, 1, hostile, hostile, 0, 10))
    page = timeline_page(hostile, timeline, [hostile], hostile)
    assert "<img" not in page
    assert json.loads(re.findall(r'id="run">(.*?)</script>', page)[0])["statements"][0]["text"] == hostile


@pytest.mark.slow
def test_commits_over_the_wire_protocol_have_their_steps():
    with recorded() as timeline:
        run_options(Scene("cycle", clients=1, seconds=1.0, wire_share=1.0).options(1), NODE_PARTS)
    commits = {one.number for one in timeline.statements if one.text == "COMMIT"}
    assert commits and commits <= {span.statement for span in timeline.spans}
