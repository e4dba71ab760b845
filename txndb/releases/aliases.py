"""The former names of modules that have moved, which programs written for an earlier release still import.

A former name gives the same module object as the current one, so classes keep their identity, and a patch through one
name shows through the other. txndb itself imports only the current names.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final

ALIASES: Final = {
    "txndb.connection_strings": "txndb.text.connection_strings",
    "txndb.datum": "txndb.primitives.datum",
    "txndb.ids": "txndb.primitives.ids",
    "txndb.keyword_strings": "txndb.text.connection_strings",
    "txndb.kinds": "txndb.primitives.kinds",
    "txndb.lexical": "txndb.text.lexical",
    "txndb.limits": "txndb.resources.limits",
    "txndb.memory": "txndb.memory.budget",
    "txndb.platform": "txndb.host.platform",
    "txndb.saslprep": "txndb.text.saslprep",
    "txndb.scheduler": "txndb.resources.scheduler",
    "txndb.silence": "txndb.host.silence",
    "txndb.sqlstate": "txndb.errors.sqlstate",
    "txndb.versions": "txndb.releases.versions",
    "txndb.sql.binder.calls": "txndb.sql.binder.scalar.calls",
    "txndb.sql.binder.child_tables": "txndb.sql.binder.modify.child_tables",
    "txndb.sql.binder.coerce": "txndb.sql.binder.scalar.coerce",
    "txndb.sql.binder.collations": "txndb.sql.binder.scalar.collations",
    "txndb.sql.binder.constants": "txndb.sql.binder.definitions.constants",
    "txndb.sql.binder.cte_search_cycle": "txndb.sql.binder.query.cte_search_cycle",
    "txndb.sql.binder.dml": "txndb.sql.binder.modify.dml",
    "txndb.sql.binder.dml_policies": "txndb.sql.binder.modify.dml_policies",
    "txndb.sql.binder.domains": "txndb.sql.binder.scalar.domains",
    "txndb.sql.binder.expressions": "txndb.sql.binder.scalar.expressions",
    "txndb.sql.binder.fields": "txndb.sql.binder.scalar.fields",
    "txndb.sql.binder.fk_relations": "txndb.sql.binder.modify.fk_relations",
    "txndb.sql.binder.from_clause": "txndb.sql.binder.query.from_clause",
    "txndb.sql.binder.functions": "txndb.sql.binder.scalar.functions",
    "txndb.sql.binder.grouping": "txndb.sql.binder.query.grouping",
    "txndb.sql.binder.grouping_sets": "txndb.sql.binder.query.grouping_sets",
    "txndb.sql.binder.hypothetical": "txndb.sql.binder.scalar.hypothetical",
    "txndb.sql.binder.inheritance": "txndb.sql.binder.query.inheritance",
    "txndb.sql.binder.inline_subqueries": "txndb.sql.binder.scalar.inline_subqueries",
    "txndb.sql.binder.joins": "txndb.sql.binder.query.joins",
    "txndb.sql.binder.locking": "txndb.sql.binder.query.locking",
    "txndb.sql.binder.merge": "txndb.sql.binder.modify.merge",
    "txndb.sql.binder.overloads": "txndb.sql.binder.scalar.overloads",
    "txndb.sql.binder.policies": "txndb.sql.binder.query.policies",
    "txndb.sql.binder.queries": "txndb.sql.binder.query.queries",
    "txndb.sql.binder.recursion": "txndb.sql.binder.query.recursion",
    "txndb.sql.binder.resolver": "txndb.sql.binder.definitions.resolver",
    "txndb.sql.binder.restorer": "txndb.sql.binder.definitions.restorer",
    "txndb.sql.binder.row_subqueries": "txndb.sql.binder.scalar.row_subqueries",
    "txndb.sql.binder.sampling": "txndb.sql.binder.query.sampling",
    "txndb.sql.binder.srf": "txndb.sql.binder.scalar.srf",
    "txndb.sql.binder.subqueries": "txndb.sql.binder.scalar.subqueries",
    "txndb.sql.binder.subscripts": "txndb.sql.binder.scalar.subscripts",
    "txndb.sql.binder.system_columns": "txndb.sql.binder.query.system_columns",
    "txndb.sql.binder.table_functions": "txndb.sql.binder.query.table_functions",
    "txndb.sql.binder.targets": "txndb.sql.binder.modify.targets",
    "txndb.sql.binder.tree_format": "txndb.sql.binder.definitions.tree_format",
    "txndb.sql.binder.user_aggregates": "txndb.sql.binder.scalar.user_aggregates",
    "txndb.sql.binder.variables": "txndb.sql.binder.scalar.variables",
    "txndb.sql.binder.views": "txndb.sql.binder.query.views",
    "txndb.sql.binder.void_params": "txndb.sql.binder.scalar.void_params",
    "txndb.sql.binder.windows": "txndb.sql.binder.scalar.windows",
    "txndb.sql.executor.accumulate": "txndb.sql.executor.scans.accumulate",
    "txndb.sql.executor.bounds": "txndb.sql.executor.scans.bounds",
    "txndb.sql.executor.child_cache": "txndb.sql.executor.constraints.child_cache",
    "txndb.sql.executor.child_search": "txndb.sql.executor.constraints.child_search",
    "txndb.sql.executor.compat": "txndb.sql.executor.sequences.compat",
    "txndb.sql.executor.constraint_queue": "txndb.sql.executor.constraints.constraint_queue",
    "txndb.sql.executor.foreign_keys": "txndb.sql.executor.constraints.foreign_keys",
    "txndb.sql.executor.index_values": "txndb.sql.executor.indexes.index_values",
    "txndb.sql.executor.inverted": "txndb.sql.executor.indexes.inverted",
    "txndb.sql.executor.lookahead": "txndb.sql.executor.constraints.lookahead",
    "txndb.sql.executor.memory": "txndb.sql.executor.spill.accounts",
    "txndb.sql.executor.nearest": "txndb.sql.executor.indexes.nearest",
    "txndb.sql.executor.pending_checks": "txndb.sql.executor.constraints.pending_checks",
    "txndb.sql.executor.published_writes": "txndb.sql.executor.writes.published_writes",
    "txndb.sql.executor.pushdown": "txndb.sql.executor.scans.pushdown",
    "txndb.sql.executor.referenced_partition": "txndb.sql.executor.constraints.referenced_partition",
    "txndb.sql.executor.referential_actions": "txndb.sql.executor.constraints.referential_actions",
    "txndb.sql.executor.row_checks": "txndb.sql.executor.constraints.row_checks",
    "txndb.sql.executor.scan_spec": "txndb.sql.executor.scans.scan_spec",
    "txndb.sql.executor.sequence_cache": "txndb.sql.executor.sequences.cache",
    "txndb.sql.executor.sequences": "txndb.sql.executor.sequences.functions",
    "txndb.sql.executor.sizes": "txndb.sql.executor.spill.sizes",
    "txndb.sql.executor.spool": "txndb.sql.executor.spill.spool",
    "txndb.sql.executor.stores": "txndb.sql.executor.spill.stores",
    "txndb.sql.executor.table_steps": "txndb.sql.executor.constraints.table_steps",
    "txndb.sql.executor.transient_rows": "txndb.sql.executor.writes.transient_rows",
    "txndb.sql.executor.vector_index": "txndb.sql.executor.indexes.vector_index",
    "txndb.sql.executor.writer": "txndb.sql.executor.writes.writer",
    "txndb.testing.jepsen.channel": "txndb.tools.connections",
    "txndb.testing.jepsen.libpq": "txndb.tools.libpq",
    "txndb.txn.escalation": "txndb.txn.locks.escalation",
    "txndb.txn.held_locks": "txndb.txn.locks.held_locks",
    "txndb.txn.locking": "txndb.txn.locks.locking",
    "txndb.txn.multispan": "txndb.txn.reads.multispan",
    "txndb.txn.optimistic_scan": "txndb.txn.reads.optimistic_scan",
    "txndb.txn.prefetch": "txndb.txn.locks.prefetch",
    "txndb.txn.readahead": "txndb.txn.reads.readahead",
    "txndb.txn.refilter": "txndb.txn.reads.refilter",
    "txndb.txn.scanning": "txndb.txn.reads.scanning",
    "txndb.txn.skip_locked": "txndb.txn.reads.skip_locked",
    "txndb.txn.snapshots": "txndb.txn.reads.snapshots",
    "txndb.txn.unlocking": "txndb.txn.locks.unlocking",
    "txndb.txn.yielding": "txndb.txn.locks.yielding",
    "txndb.sql.commands.backup_job": "txndb.sql.workers.backup_job",
    "txndb.sql.commands.compat": "txndb.sql.workers.compat",
    "txndb.sql.commands.concurrent_index": "txndb.sql.workers.concurrent_index",
    "txndb.sql.commands.copy.binary": "txndb.sql.copy.binary",
    "txndb.sql.commands.copy.columns": "txndb.sql.copy.columns",
    "txndb.sql.commands.copy.fields": "txndb.sql.copy.fields",
    "txndb.sql.commands.copy.insertion": "txndb.sql.copy.insertion",
    "txndb.sql.commands.copy.layout": "txndb.sql.copy.layout",
    "txndb.sql.commands.copy.records": "txndb.sql.copy.records",
    "txndb.sql.commands.copy.rows": "txndb.sql.copy.rows",
    "txndb.sql.commands.copy.writing": "txndb.sql.copy.writing",
    "txndb.sql.commands.job_runner": "txndb.sql.workers.job_runner",
    "txndb.sql.commands.restore_job": "txndb.sql.workers.restore_job",
    "txndb.sql.commands.subscriptions.applier": "txndb.sql.workers.subscriptions.applier",
    "txndb.sql.commands.subscriptions.definition": "txndb.sql.workers.subscriptions.definition",
    "txndb.sql.commands.subscriptions.finder": "txndb.sql.workers.subscriptions.finder",
    "txndb.sql.commands.subscriptions.ownership": "txndb.sql.workers.subscriptions.ownership",
    "txndb.sql.commands.subscriptions.table_copy": "txndb.sql.workers.subscriptions.table_copy",
    "txndb.sql.commands.subscriptions.tables": "txndb.sql.workers.subscriptions.tables",
    "txndb.sql.commands.subscriptions.target": "txndb.sql.workers.subscriptions.target",
    "txndb.sql.commands.subscriptions.truncation": "txndb.sql.workers.subscriptions.truncation",
    "txndb.sql.commands.subscriptions.worker": "txndb.sql.workers.subscriptions.worker",
    "txndb.sql.commands.subscriptions.writing": "txndb.sql.workers.subscriptions.writing",
}


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It comes last, so Python asks it only for modules that do not exist."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in ALIASES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(ALIASES[module.__name__])


def names_of_former_module(package: str) -> Callable[[str], Any]:
    """Return the `__getattr__` (PEP 562) of a package that has taken the name of a module, and must offer its names."""

    def look_up(name: str) -> Any:
        if find_spec(f"{package}.{name}") is not None:
            return importlib.import_module(f"{package}.{name}")
        module = importlib.import_module(ALIASES[package])
        if name == "__all__":
            return [public for public in vars(module) if not public.startswith("_")]
        return getattr(module, name)

    return look_up
