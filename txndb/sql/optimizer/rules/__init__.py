"""Rewrite rules over logical plans, each in its own module. Rules use neither statistics nor parameter values.

`RULES` lists the rules in the order in which they run. Each is paired with a type of plan node, and is skipped if the
plan has no such node.
"""

from collections.abc import Callable
from typing import Final

from txndb.sql.optimizer.rules.ctid_lookups import ctid_lookups
from txndb.sql.optimizer.rules.factor_or import factor_or
from txndb.sql.optimizer.rules.fold_constants import fold_constants
from txndb.sql.optimizer.rules.lateral_joins import lateral_joins
from txndb.sql.optimizer.rules.min_max import min_max
from txndb.sql.optimizer.rules.or_restrictions import or_restrictions
from txndb.sql.optimizer.rules.prune_columns import prune_columns
from txndb.sql.optimizer.rules.pull_up_projections import pull_up_projections
from txndb.sql.optimizer.rules.push_filters import push_filters
from txndb.sql.optimizer.rules.push_limits import push_limits
from txndb.sql.optimizer.rules.remove_joins import remove_joins
from txndb.sql.optimizer.rules.semi_joins import semi_joins
from txndb.sql.optimizer.rules.simplify_outer_joins import simplify_outer_joins
from txndb.sql.optimizer.rules.single_row_joins import single_row_joins
from txndb.sql.optimizer.rules.transitive_equalities import transitive_equalities
from txndb.sql.plan.logical import Aggregation, Apply, Join, Limit, Logical, walk_plan

RULES: Final[tuple[tuple[Callable[[Logical], Logical], type[Logical]], ...]] = (
    (fold_constants, Logical),
    (factor_or, Logical),
    (ctid_lookups, Logical),
    (push_filters, Logical),
    (simplify_outer_joins, Join),
    (single_row_joins, Join),
    (min_max, Aggregation),
    (push_limits, Limit),
    (prune_columns, Apply),
    (semi_joins, Apply),
    (ctid_lookups, Apply),
    (lateral_joins, Apply),
    (simplify_outer_joins, Join),
    (or_restrictions, Join),
    (transitive_equalities, Join),
    (prune_columns, Logical),
    (remove_joins, Join),
    (pull_up_projections, Join),
)
OPTIONAL_RULES: Final = sorted(
    {rule.__name__ for rule, _ in RULES} - {"fold_constants", "push_filters", "prune_columns"}
)
"""The names that the setting `txndb.disabled_rules` accepts."""


def rewrite(plan: Logical, disabled: frozenset[str] = frozenset()) -> Logical:
    """Apply the rules in order, except those that are disabled."""
    present = {type(node) for node in walk_plan(plan)} | {Logical}
    if Apply in present:
        present.add(Join)
    for rule, operator in RULES:
        if operator in present and rule.__name__ not in disabled:
            plan = rule(plan)
    return plan
