"""CONFIGURE ZONE, cluster settings and ALTER NODE."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.errors import SqlError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.tablespaces import find_tablespace, tablespace_name
from txndb.sql.ddl.lookup import find_table
from txndb.sql.parse.ast.cluster import AlterNode, ConfigureZone, SetClusterSetting, ShowClusterSetting
from txndb.sql.session.api import ColumnInfo, Result, text_columns
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session


async def configure_zone(
    session: Session, node: ConfigureZone, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """Run CONFIGURE ZONE for a table, a tablespace or the default."""
    _before_change(session, block, "CONFIGURE ZONE")
    options = dict(node.options)
    table_id = 0
    if len(options) < len(node.options):
        raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=node.pos)
    with reading(session.services, block) as used:
        catalog = await used.catalog_use.tracking_catalog()
    if node.tablespace is not None:
        table_id = find_tablespace(catalog, node.tablespace).id
    elif node.table is not None:
        try:
            table = find_table(catalog, session.context.info, node.table)
        except SqlError as error:
            if not node.if_exists or error.code != SqlState.UNDEFINED_TABLE:
                raise
            session.notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, f"{error.message}, skipping")
            return Result("CONFIGURE ZONE")
        table_id = table.id
        if options and table.group and (tablespace := tablespace_name(catalog, table)):
            message = (
                f'this zone covers only the keys of table "{table.name}" outside tablespace "{tablespace}"'
            )
            hint = "Use ALTER TABLESPACE ... CONFIGURE ZONE for the others."
            session.notice("WARNING", SqlState.WARNING, message, hint)
    if warning := await session.services.admin.control.configure_zone(table_id, options):
        session.notice("WARNING", SqlState.WARNING, warning)
    return Result("CONFIGURE ZONE")


async def set_cluster_setting(
    session: Session, node: SetClusterSetting, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """SET and RESET CLUSTER SETTING."""
    _before_change(session, block, "SET CLUSTER SETTING")
    await session.services.admin.control.set_setting(node.name, node.value)
    return Result("SET CLUSTER SETTING")


def setting_columns(node: ShowClusterSetting) -> tuple[ColumnInfo, ...]:
    """Return the result columns of SHOW CLUSTER SETTING."""
    return text_columns(node.name) if node.name else text_columns("name", "setting")


async def show_cluster_setting(
    session: Session, node: ShowClusterSetting, _s: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    """SHOW CLUSTER SETTING and SETTINGS."""
    found = session.services.admin.control.settings(node.name)
    return Result("SHOW", setting_columns(node), [row[1:] if node.name else row for row in found])


async def alter_node(
    session: Session, node: AlterNode, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """Run ALTER NODE. The cluster carries out the change in the background."""
    _before_change(session, block, "ALTER NODE")
    await session.services.admin.control.alter_node(node.node, node.action)
    return Result("ALTER NODE")


def _before_change(session: Session, block: Block | None, what: str) -> None:
    """Raise 25006 if the cluster command `what` is issued in a read-only transaction.

    Inside a transaction block, send a notice that a rollback does not undo it. That is not an error, because migrations
    and most drivers always open a block.
    """
    if block.read_only if block is not None and block.explicit else session.context.reads_only:
        raise sql_error(
            SqlState.READ_ONLY_SQL_TRANSACTION, f"cannot execute {what} in a read-only transaction"
        )
    if block is not None and block.explicit:
        session.notice(
            "NOTICE",
            SqlState.SUCCESSFUL_COMPLETION,
            f"{what} takes effect at once, and a rollback does not undo it",
        )
