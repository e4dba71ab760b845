"""The banner on every page of a standby, with how far it has come."""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.console.markup import Html, state, tag
from txndb.console.units import duration, utc
from txndb.sql.jobs.standby_status import Stage, StandbyStatus

_COLORS: Final = {Stage.LOADING: "busy", Stage.FOLLOWING: "good"}


def standby_banner(node: Node) -> Html:
    """Return nothing on a primary. The list of troubles below the banner has any problem and its remedy."""
    status = node.sql.standby_monitor.status
    if status is None:
        return Html("")
    color = "bad" if status.problem else _COLORS.get(status.stage, "warning")
    text = _describe(status, node.env.time.wall_us())
    return tag("p", tag("b", "Read-only standby "), state(status.stage, color), " ", text, class_="standby")


def _describe(status: StandbyStatus, now_us: int) -> str:
    progress = status.progress
    if progress is None:
        return "It follows no other cluster. ALTER CLUSTER PROMOTE makes it accept writes again."
    source = f"Job {progress.job_id} applies the backups in {progress.location}."
    if not progress.position:
        return f"{source} No data can be read until the first one is loaded."
    restored = f"{source} The data is restored through {utc(progress.position_us)} UTC"
    if (lag_us := status.lag_us(now_us)) is None:
        return f"{restored}. That is all of the demoted source's data, so a promotion loses nothing."
    return f"{restored}, which is {duration(lag_us)} ago."
