"""The former names of modules that have moved, which programs written for an earlier release still import.

A former name gives the same module object as the current one, so classes keep their identity, and a patch through one
name shows through the other. Two former names now belong to packages, which only pass look-ups on to the module. txndb
itself imports only the current names.

The table is closed. An entry follows its module, but an internal module that moves for the first time gets none.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final


def _moved(former_package: str, package: str, modules: str) -> dict[str, str]:
    return {f"{former_package}.{module}": f"{package}.{module}" for module in modules.split()}


ALIASES: Final = {
    **_moved("txndb", "txndb.errors", "sqlstate"),
    **_moved("txndb", "txndb.host", "platform silence"),
    **_moved("txndb", "txndb.primitives", "datum ids kinds"),
    **_moved("txndb", "txndb.releases", "versions"),
    **_moved("txndb", "txndb.resources", "limits scheduler"),
    **_moved("txndb", "txndb.text", "connection_strings lexical saslprep"),
    **_moved("txndb.cluster", "txndb.primitives", "metric_labels"),
    **_moved("txndb.sql.binder", "txndb.sql.binder.definitions", "constants resolver restorer tree_format"),
    **_moved(
        "txndb.sql.binder",
        "txndb.sql.binder.modify",
        "child_tables dml dml_policies fk_relations merge targets",
    ),
    **_moved(
        "txndb.sql.binder",
        "txndb.sql.binder.query",
        "cte_search_cycle from_clause grouping grouping_sets inheritance joins locking policies queries "
        "recursion sampling system_columns table_functions views",
    ),
    **_moved(
        "txndb.sql.binder",
        "txndb.sql.binder.scalar",
        "calls coerce collations domains expressions fields functions hypothetical inline_subqueries "
        "overloads row_subqueries srf subqueries subscripts user_aggregates variables void_params windows",
    ),
    **_moved("txndb.sql.catalog", "txndb.sql.types", "postgres_versions"),
    **_moved(
        "txndb.sql.commands", "txndb.sql.workers", "backup_job compat concurrent_index job_runner restore_job"
    ),
    **_moved(
        "txndb.sql.commands.copy",
        "txndb.sql.copy",
        "binary columns fields insertion layout records rows writing",
    ),
    **_moved(
        "txndb.sql.commands.subscriptions",
        "txndb.sql.workers.subscriptions",
        "applier definition finder ownership table_copy tables target truncation worker writing",
    ),
    **_moved(
        "txndb.sql.executor",
        "txndb.sql.executor.constraints",
        "child_cache child_search constraint_queue foreign_keys lookahead pending_checks referenced_partition "
        "referential_actions row_checks table_steps",
    ),
    **_moved(
        "txndb.sql.executor", "txndb.sql.executor.indexes", "index_values inverted nearest vector_index"
    ),
    **_moved("txndb.sql.executor", "txndb.sql.executor.scans", "accumulate bounds pushdown scan_spec"),
    **_moved("txndb.sql.executor", "txndb.sql.executor.sequences", "compat"),
    **_moved("txndb.sql.executor", "txndb.sql.executor.spill", "sizes spool stores"),
    **_moved("txndb.sql.executor", "txndb.sql.executor.writes", "published_writes transient_rows writer"),
    **_moved("txndb.sql.ddl", "txndb.sql.ddl.acl", "roles"),
    **_moved("txndb.sql.ddl", "txndb.sql.ddl.expressions", "definitions session_values virtual_columns"),
    **_moved("txndb.sql.ddl", "txndb.sql.ddl.functions", "aggregates routines triggers"),
    **_moved(
        "txndb.sql.ddl",
        "txndb.sql.ddl.index_data",
        "backfill centroids concurrent_index garbage index_columns",
    ),
    **_moved("txndb.sql.ddl", "txndb.sql.ddl.integrity", "foreign_keys not_nulls"),
    **_moved(
        "txndb.sql.ddl",
        "txndb.sql.ddl.objects",
        "collations database_versions databases extensions large_objects subscriptions text_search types",
    ),
    **_moved("txndb.sql.ddl", "txndb.sql.ddl.placement", "colocation reference_tables spans tablespaces"),
    **_moved("txndb.sql.ddl.recursion", "txndb.sql.ddl.relations.recursion", "actions clones indexes"),
    **_moved(
        "txndb.sql.ddl",
        "txndb.sql.ddl.relations",
        "alter alter_options alter_views columns constraints create exclusions indexes lost_data "
        "sequences statistics views",
    ),
    **_moved(
        "txndb.sql.ddl", "txndb.sql.ddl.derived_types", "composites domains extension_domains range_types"
    ),
    **_moved(
        "txndb.sql.session",
        "txndb.sql.session.blocks",
        "block block_state migrations reference_tables snapshot_isolation",
    ),
    **_moved(
        "txndb.sql.session", "txndb.sql.session.configuration", "identity search_path settings timeouts"
    ),
    **_moved("txndb.sql.session", "txndb.sql.session.monitoring", "audit backend_status wait_notices"),
    **_moved(
        "txndb.sql.session", "txndb.sql.session.running", "destinations execution keyed runner streaming"
    ),
    **_moved(
        "txndb.sql.session",
        "txndb.sql.session.shared",
        "abort_causes cluster disk_reserve redaction registry services statement_stats",
    ),
    **_moved(
        "txndb.sql.session.batching",
        "txndb.sql.session.shortcuts.batching",
        "batch queues statement submitter",
    ),
    **_moved("txndb.sql.session", "txndb.sql.session.shortcuts", "at_once pipelines routing"),
    **_moved("txndb.testing.jepsen", "txndb.tools", "libpq"),
    **_moved("txndb.txn", "txndb.txn.locks", "escalation held_locks locking prefetch unlocking yielding"),
    **_moved(
        "txndb.txn",
        "txndb.txn.reads",
        "multispan optimistic_scan readahead refilter scanning skip_locked snapshots",
    ),
    "txndb.keyword_strings": "txndb.text.connection_strings",
    "txndb.memory": "txndb.memory.budget",
    "txndb.sql.executor.memory": "txndb.sql.executor.spill.accounts",
    "txndb.sql.executor.sequence_cache": "txndb.sql.executor.sequences.cache",
    "txndb.sql.executor.sequences": "txndb.sql.executor.sequences.functions",
    "txndb.testing.jepsen.channel": "txndb.tools.connections",
}
FORMER_PACKAGES: Final = ("txndb.sql.ddl.recursion", "txndb.sql.session.batching")
"""Packages that have moved. Each is imported as an empty package, so that its modules are not loaded a second time."""


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It comes last, so Python asks it only for modules that do not exist."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in FORMER_PACKAGES:
            return ModuleSpec(name, None, is_package=True)
        return ModuleSpec(name, self) if name in ALIASES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(ALIASES[module.__name__])


def names_of_former_module(package: str) -> Callable[[str], Any]:
    """Return the `__getattr__` (PEP 562) of a package that has taken the name of a module, and must offer its names."""

    def look_up(name: str) -> Any:
        if name.isidentifier() and find_spec(f"{package}.{name}") is not None:
            return importlib.import_module(f"{package}.{name}")
        module = importlib.import_module(ALIASES[package])
        if name == "__all__":
            return [public for public in vars(module) if not public.startswith("_")]
        return getattr(module, name)

    return look_up
