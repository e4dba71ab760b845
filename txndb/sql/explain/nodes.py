"""The tree that EXPLAIN prints. Its nodes have the names and keys of PostgreSQL's plan nodes."""

from __future__ import annotations

from typing import Any

import msgspec

from txndb.sql.plan.physical import IndexCombination, IndexRange, InvertedSearch, Physical, Root

Properties = dict[str, Any]


class Actual(msgspec.Struct):
    """Measurements of a node under ANALYZE. Rows and times are sums over all loops, and times include the inputs."""

    loops: int = 0
    rows: int = 0
    startup_us: int = 0
    total_us: int = 0
    ranges: set[int] = set()
    """The ranges that the node itself has read from."""
    shared_loops: int = 0
    """The loops that ran together with others, for many outer rows at once."""


PlanPart = Root | InvertedSearch | IndexRange | IndexCombination
"""A part of a physical plan that EXPLAIN ANALYZE can measure."""


class Node(msgspec.Struct, eq=False):
    """One node of the EXPLAIN tree: a physical operator, together with any projection and filter directly above it."""

    type: str
    title: str = ""
    """The headline in the text format, if it says more than the type."""
    properties: Properties = {}
    """The facts in the title, such as "Relation Name" and "Alias", as fields for the JSON, YAML and XML formats."""
    details: Properties = {}
    """The lines below the headline. Empty values are not shown."""
    children: list[Node] = []
    relationship: str = "Outer"
    subplan_name: str = ""
    output: list[str] = []
    startup_cost: float = 0.0
    """The costs are in microseconds, as in the physical plan."""
    cost: float = 0.0
    rows: float = 0.0
    width: float = 0.0
    operator: PlanPart | None = None
    """The part of the plan that emits the node's rows, or None if the node only combines its children."""
    unfiltered: Physical | None = None
    """The input of this node's filter, if a separate operator applies it. It gives "Rows Removed by Filter"."""
    scan: PlanPart | None = None
    """The part of the plan that does this node's reads from storage, whose meter gives "Ranges Touched"."""
    actual: Actual | None = None

    def estimated_as(self, operator: Physical) -> Node:
        """Link this node to an operator, copy the operator's estimated rows and costs, and return the node."""
        self.operator = operator
        self.rows = operator.rows
        self.startup_cost = operator.startup_cost
        self.cost = operator.cost
        return self

    def attach(self, child: Node, relationship: str, subplan_name: str = "") -> None:
        """Add a child. Init plans stand before the inputs, and subplans after them."""
        child.relationship = relationship
        child.subplan_name = subplan_name
        init_plans = (at for at, one in enumerate(self.children) if one.relationship != "InitPlan")
        end = len(self.children)
        self.children.insert(next(init_plans, end) if relationship == "InitPlan" else end, child)
