"""The execution context of a session's statements: its user, settings, time and sequences.

Settings are stored as text. `apply_settings` converts those that hot paths need whenever a setting changes.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Holdings
from txndb.primitives.datum import Datum
from txndb.releases.versions import RELEASE
from txndb.resources.scheduler import Flow
from txndb.sql.binder.scalar.coerce import coerce
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import RoleDesc
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.planner_settings import planner_settings
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.templates import BUILT_IN_TEMPLATES, TEMPLATE1
from txndb.sql.catalog.virtual import Backend, CatalogContext, SessionEvalContext, SessionInfo
from txndb.sql.executor.codegen import Codegen, row_tuple
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.sequences.functions import SequenceState
from txndb.sql.executor.spill.accounts import LastingAccount
from txndb.sql.parse import ast
from txndb.sql.session.advisory.held import AdvisoryLocks
from txndb.sql.session.blocks.block import REPEATABLE_READ, WEAK_LEVELS, Block, reading
from txndb.sql.session.configuration.identity import Identity
from txndb.sql.session.configuration.settings import MESSAGE_LEVELS, Settings
from txndb.sql.session.configuration.timeouts import Timeouts
from txndb.sql.session.notices import Notices
from txndb.sql.session.notifications import Inbox
from txndb.sql.session.shared.hints import HINTS_NOTICE
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import SqlType
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.random_draws import RandomDraws
from txndb.sql.types.zones import session_zone


class SessionContext:
    """The state that all statements of one session share."""

    def __init__(self, services: SqlServices, info: SessionInfo, settings: Settings, role: RoleDesc) -> None:
        self.services = services
        self.info = info
        self.settings = settings
        self.holdings = settings.holdings = Holdings(services.budget, info.backend_pid)
        """The memory that the session may keep between statements."""
        self.flow = Flow(services.scheduler.background)
        """The session's entry in the admission control scheduler. `tenants.assign_tenant` sets the role or database
        that its processor time is charged to.
        """
        self.sequences = SequenceState(services.sequences, info, services.leases)
        self.locks = AdvisoryLocks(
            services.locks, services.notifications, info, self.holdings, lambda: self.timeouts.lock_us
        )
        self.inbox = Inbox(services.notifications, info, self.holdings)
        self.functions = CatalogContext(Catalog(0, ()), info, self.sequences, services.virtual)
        """The context of functions that read the catalog. The planner or runner installs each statement's catalog."""
        self.locks.check_disk_space = lambda: services.disk_reserve.check_advisory_lock(self.functions)
        self.identity = Identity(role, self.functions, settings)
        settings.permit = self.identity.permit
        self.env = SessionEvalContext(
            clock_us=lambda: services.wall_us() - UNIX_EPOCH_US,
            random=RandomDraws(services.random, services.random_bytes),
            names=CatalogNames(self.functions),
            process_id=info.backend_pid,
            user=info.user,
            database=info.database,
            session=self.functions,
            scans=services.statements.scans,
            on_semantics_change=self.identity.note_semantics,
        )
        info.attached_backend = Backend(
            env=self.env,
            holdings=self.holdings,
            identity=self.identity,
            inbox=self.inbox,
            locks=self.locks,
            new_transaction_number=services.new_transaction_number,
            sessions=services.sessions,
            statements=services.statements,
            storage=services.statistics,
        )
        self.parameters: dict[str, str] = {}
        """The parameters that are reported to the client, by display name."""
        self.results = self.holdings.reservation(MemoryKind.RESULT)
        self.notices = Notices(self.holdings)
        self._has_noticed_hints = False
        self.has_moved_older_cursor: Callable[[int], bool] = lambda moment: False
        self.timeouts = Timeouts(settings)
        self.logged_from_us = math.inf
        """The value of `log_min_duration_statement`."""
        self.log_statement = "none"
        self.audits_parameters = False
        """The value of `pgaudit.log_parameter`."""
        self.login_version = 0
        """The version of a catalog that has the session's database."""
        self.defaults_to_read_only = False
        """The value of `default_transaction_read_only`."""
        self.on_standby = False
        self.reads_only = False
        """Whether transactions are read-only by default, for either reason."""
        self.isolation = ""
        """The default isolation level."""
        self.reads_snapshots = False
        """Whether the default isolation level is READ COMMITTED, READ UNCOMMITTED or snapshot isolation."""
        self.may_batch = False
        """Whether the settings allow shortcuts: batches, sets and the functions of statements by key."""
        self._tracking_catalog = self.functions.catalog
        self.committed_range_count = 0
        """The number of ranges in which the running statement has committed."""
        self.settings_version = 0
        """A counter that increases whenever a setting changes."""
        self.full_settings_version = 0
        """The `settings_version` after the last `apply_settings`."""
        self.apply_settings()

    def notice_hints(self) -> None:
        """Tell the client that hints have no effect. This happens once, because an application repeats them."""
        wants_notices = MESSAGE_LEVELS[self.settings.get("client_min_messages")] <= MESSAGE_LEVELS["notice"]
        if wants_notices and not self._has_noticed_hints:
            self._has_noticed_hints = True
            self.notices.add(HINTS_NOTICE, may_refuse=False)

    def result_account(self) -> LastingAccount:
        """Return an account for rows that a cursor, a portal or a function holds."""
        return LastingAccount(self.results)

    @property
    def lock_wait_us(self) -> int:
        """How long a statement may wait for a lock, or 0 for no limit."""
        limits = self.services.kv.limits
        return self.timeouts.lock_us or (
            limits.internal_lock_wait_us if self.info.is_internal else limits.lock_wait_us
        )

    def check_database(self, catalog: Catalog) -> None:
        """Raise 3D000 if the session's database has been dropped. `catalog` may instead be older than the database."""
        database_id = self.info.database_id
        if catalog.descriptors.get(database_id) is None and catalog.version > self.login_version:
            if catalog.standby is not None and database_id == BUILT_IN_TEMPLATES[TEMPLATE1].id:
                return  # A standby cannot store it.
            raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{self.info.database}" does not exist')

    def use_catalog(self, catalog: Catalog, block: Block) -> Catalog:
        """Make SQL functions use `catalog`, and return it in a form that records each look-up in the lease of `block`.

        DDL on the objects looked up then conflicts with the transaction (rule D9).
        """
        lease = block.catalog_use.lease
        tracking = self._tracking_catalog
        read_set = lease.noted if lease is not None else None
        if tracking.stamp is catalog.stamp:
            tracking.noted = read_set
        else:
            tracking = self._tracking_catalog = catalog.tracking(read_set)
        self.functions.catalog = tracking
        catalog.name_types()
        return tracking

    @asynccontextmanager
    async def using_newest_catalog(self, block: Block | None) -> AsyncIterator[Catalog]:
        """Make SQL functions use the newest catalog, and yield it.

        If `block` has run no statement yet, a temporary transaction is used, so that `block` does not count as started.
        """
        with reading(self.services, block if block is not None and block.started else None) as reader:
            yield self.use_catalog(await reader.catalog_use.tracking_catalog(), reader)

    def apply_search_path(self) -> None:
        """Like `apply_settings`, if only `search_path` has changed, and the client need not be told."""
        self.settings_version += 1
        self.identity.apply_settings()

    def apply_site_role(self) -> None:
        """Refresh the values that depend on whether the cluster is a standby."""
        self.on_standby = self.info.on_standby = self.services.site_role.is_standby
        self.reads_only = self.defaults_to_read_only or self.on_standby
        self.parameters["in_hot_standby"] = "on" if self.on_standby else "off"

    @property
    def may_be_promoted(self) -> bool:
        """Whether the node takes the cluster for a standby, but has no lease that would have told it of a promotion."""
        return self.on_standby and self.services.leases.cached(None) is None

    async def confirm_site_role(self) -> None:
        """Bring `on_standby` up to date, by taking a catalog lease."""
        with reading(self.services, None) as block:
            self.services.site_role.on_catalog(await block.catalog_use.current_catalog())

    def apply_settings(self) -> None:
        """Refresh the values that are derived from settings."""
        settings = self.settings
        self.full_settings_version = self.settings_version = self.settings_version + 1
        self.parameters |= settings.reported()
        self.parameters["server_version"] = f"{settings.get('server_version')} (txndb {RELEASE})"
        self.identity.apply_settings()
        self.functions.info.planner_settings = planner_settings(settings.get)
        self.parameters["session_authorization"] = self.identity.session_user.name
        self.parameters["is_superuser"] = "on" if self.identity.outer_user.superuser else "off"
        self.timeouts = Timeouts(settings)
        logged_from_ms = int(settings.get("log_min_duration_statement"))
        self.logged_from_us = math.inf if logged_from_ms < 0 else 1000 * logged_from_ms
        self.defaults_to_read_only = settings.get("default_transaction_read_only") == "on"
        self.apply_site_role()
        self.isolation = settings.get("default_transaction_isolation")
        self.reads_snapshots = self.isolation in WEAK_LEVELS or (
            self.isolation == REPEATABLE_READ and self.info.has_snapshot_isolation
        )
        self.may_batch = settings.get("txndb.batch_statements") == "on"
        self.log_statement = settings.get("log_statement")
        self.audits_parameters = settings.get("pgaudit.log_parameter") == "on"
        self.may_batch &= self.log_statement in ("none", "ddl")  # Only the general route logs statements.
        is_ordered = settings.get("txndb.ordered_sequences") == "on"
        self.sequences.ordered = self.services.ordered_sequences if is_ordered else None
        self.flow.is_routed = settings.get("txndb.node") != "0"
        self.env.zone = session_zone(settings.get("TimeZone"))
        self.env.styles = settings.styles()
        self.env.search_configuration = settings.get("default_text_search_config")
        self.env.similarity_threshold = float(settings.get("pg_trgm.similarity_threshold"))
        self.env.word_similarity_threshold = float(settings.get("pg_trgm.word_similarity_threshold"))
        self.env.strict_word_similarity_threshold = float(
            settings.get("pg_trgm.strict_word_similarity_threshold")
        )
        self.env.is_replica = settings.get("session_replication_role") == "replica"
        self.env.wants_xml_documents = settings.get("xmloption") == "document"
        self.env.hnsw_ef_search = int(settings.get("hnsw.ef_search"))
        self.env.ivfflat_probes = int(settings.get("ivfflat.probes"))
        self.info.application_name = settings.get("application_name")

    def exec_context(self, block: Block, catalog: Catalog, params: Sequence[Datum]) -> ExecContext:
        """Return the execution context for a statement in `block`."""
        env = self.env
        if env.routines is not None and routines_of(env).call_stack.places:
            self.info.running = block
            return self._nested_exec_context(block, catalog, params)
        tracking = self.begin_statement(block, catalog, self.services.wall_us())
        return self._new_exec_context(block, tracking, params)

    def begin_statement(self, block: Block, catalog: Catalog, wall_us: int) -> Catalog:
        """Give SQL functions the transaction, the catalog and the time of a client's statement.

        Return the catalog as `use_catalog` does.
        """
        env = self.env
        self.info.running = block
        env.statement_time_us = now_us = wall_us - UNIX_EPOCH_US
        if block.txn is not None:
            env.txn_time_us = block.txn.start_wall_us - UNIX_EPOCH_US
        elif block.explicit:
            if not block.time_us:
                block.time_us = now_us
            env.txn_time_us = block.time_us
        else:
            env.txn_time_us = now_us
        return self.use_catalog(catalog, block)

    def begin_batched_statement(self, catalog: Catalog) -> None:
        """Like `begin_statement`, for a statement that has no transaction until it joins a batch."""
        env = self.env
        tracking = self._tracking_catalog
        if tracking.stamp is catalog.stamp:
            tracking.noted = set()
        else:
            tracking = self._tracking_catalog = catalog.tracking(set())
        self.functions.catalog = tracking
        self.info.running = None
        catalog.name_types()
        env.txn_time_us = env.statement_time_us = self.services.wall_us() - UNIX_EPOCH_US

    def join_batch(self, block: Block) -> None:
        """Attach the session's statement to the transaction of its batch, `block`.

        The statement's catalog look-ups, past and future, are recorded in the batch's catalog lease (rule B4).
        """
        assert block.catalog_use.lease is not None
        read_set = block.catalog_use.lease.noted
        tracking = self._tracking_catalog
        if tracking.noted:
            read_set |= tracking.noted
        tracking.noted = read_set
        self.info.running = block

    def label_locks(self, block: Block, text: str) -> None:
        """Attribute the lock requests that `block` sends from now on to a statement, for the reports of lock waits."""
        if block.txn is not None:
            info = self.info
            block.txn.waits.statement_id = self.services.statements.id_of(
                info.role_id, info.database_id, text
            )

    def _nested_exec_context(self, block: Block, catalog: Catalog, params: Sequence[Datum]) -> ExecContext:
        """Build the context of a statement that runs inside a function or trigger. It keeps the outer statement's start
        time, and reports its writes to that statement.
        """
        if block.txn is not None:
            self.env.txn_time_us = block.txn.start_wall_us - UNIX_EPOCH_US
        exec_context = self._new_exec_context(block, self.use_catalog(catalog, block), params)
        exec_context.work.watchers = routines_of(self.env).watchers
        return exec_context

    def _new_exec_context(self, block: Block, tracking: Catalog, params: Sequence[Datum]) -> ExecContext:
        view = block.statement_view()
        exec_context = ExecContext(
            view,
            params,
            self.env,
            tracking,
            txn=block.txn,
            budget=self.services.budget,
            deferred=block.deferred,
        )
        exec_context.work.block = block
        return exec_context

    def constants(self, exprs: Sequence[ast.Expr], targets: Sequence[SqlType]) -> Sequence[Datum]:
        """Evaluate expressions without columns as the given types (for EXECUTE's arguments)."""
        bind_context = BindContext(self.functions.catalog, self.info, self.services.virtual, [], self.env)
        binder = ExprBinder(bind_context, Scope(), no_rows, clause="this expression")
        bound = [
            coerce(bind_context, binder.bind(expr), target, Coercion.ASSIGNMENT, position=expr.pos)
            for expr, target in zip(exprs, targets, strict=True)
        ]
        return row_tuple(Codegen({}, 0), bound)((), (), self.env)
