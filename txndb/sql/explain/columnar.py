"""Describes, for EXPLAIN, a part of a plan that DuckDB runs on columnar copies of tables.

It is shown as a single node, because DuckDB chooses its own join order and algorithms.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice

from txndb.sql.catalog.columnar import StageReport
from txndb.sql.explain.expressions import ExprPrinter, conjunction
from txndb.sql.explain.nodes import Node
from txndb.sql.explain.scans import ScanDescriber
from txndb.sql.plan import logical as lo
from txndb.sql.plan.physical import Physical, columnar_parts

_OPERATIONS = {
    lo.Join: "Join",
    lo.Aggregation: "Aggregate",
    lo.Window: "Window",
    lo.Sort: "Sort",
    lo.Limit: "Limit",
    lo.Distinct: "Unique",
    lo.SetOp: "SetOp",
    lo.Apply: "SubPlan",
}


def describe_columnar(query: lo.Logical, printer: ExprPrinter, scans: ScanDescriber) -> Node:
    """Return the EXPLAIN node of a columnar subplan, and register its columns with the expression printer."""
    relations = []
    filters = []
    operations = dict[str, None]()

    def visit(node: lo.Logical) -> None:
        if isinstance(node, lo.Apply):
            printer.outer_params |= dict.fromkeys(
                (node.param or 0, *(index for _, index in node.outer)), "$0"
            )
        for below in node.inputs():
            visit(below)
        if type(node) in _OPERATIONS:
            operations[_OPERATIONS[type(node)]] = None
        if isinstance(node, lo.Scan):
            alias = scans.unique_alias(node.alias)
            pairs = zip(node.columns, node.table.columns, strict=True)
            scans.name_columns(node.table, alias, {col.id: column.position for col, column in pairs})
            relations.append(scans.on_table("", node.table, alias).title.removeprefix("on "))
            filters.extend(printer.texts(node.filters))
        elif isinstance(node, lo.Project):
            printer.define(node.definitions().items())
        elif isinstance(node, lo.Aggregation):
            printer.define(
                zip((column.id for column in node.columns), (*node.keys, *node.aggregates), strict=True)
            )
        for column in node.columns:
            if column.id not in printer.columns:
                printer.name(column.id, "columnar", column.name or "column")

    visit(query)
    details = {"Relations": relations, "Filter": conjunction(filters), "Operations": list(operations)}
    return Node("Custom Scan", "Custom Scan (Columnar)", {"Custom Plan Provider": "Columnar"}, details)


def add_stages(tree: Node, stages: Mapping[int, Sequence[StageReport]], *, has_run: bool) -> None:
    """Add a line for each stage to the nodes of the columnar subplans that are spread. `stages` is by their numbers."""
    for child in tree.children:
        add_stages(child, stages, has_run=has_run)
    if tree.type != "Custom Scan" or tree.operator is None:
        return
    assert isinstance(tree.operator, Physical)
    for part in islice(columnar_parts(tree.operator), 1):
        for number, stage in enumerate(stages.get(part.number, ()), 1):
            line = f"{stage.exchange} from {stage.sources}"
            if has_run:
                nodes = ",".join(map(str, stage.nodes))
                line += f" (nodes={nodes} tasks={stage.tasks} rows={stage.rows} reruns={stage.reruns})"
            tree.details[f"Stage {number}"] = line
