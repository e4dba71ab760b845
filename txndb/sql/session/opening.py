"""How a session is opened."""

from __future__ import annotations

from contextlib import suppress

from txndb.errors import TxndbError, sql_error
from txndb.sql.catalog.uses import named
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.session.block import reading
from txndb.sql.session.context import SessionContext
from txndb.sql.session.routines.runtime import Routines
from txndb.sql.session.services import SqlServices
from txndb.sql.session.session import Session
from txndb.sql.session.settings import Settings
from txndb.sql.session.temporary import left_behind
from txndb.sql.session.utilities.run import UtilityStatements


async def open_session(
    services: SqlServices, user: str, database: str, options: dict[str, str] | None = None
) -> Session:
    """A session for a role and a database; 28000 for an unknown role, 3D000 for an unknown database."""
    with reading(services, None) as block:
        catalog = await block.catalog_for(named("role", user), named("database", database))
    role = catalog.role(user)
    if role is None:
        raise sql_error("28000", f'role "{user}" does not exist')
    if not role.login:
        raise sql_error("28000", f'role "{user}" is not permitted to log in')
    found = catalog.database(database)
    if found is None:
        raise sql_error("3D000", f'database "{database}" does not exist')
    settings = Settings(services.settings)
    of_database, of_both = ([s for s in found.settings if s.role_id == one] for one in (0, role.id))
    for one in (*of_database, *role.settings, *of_both):
        with suppress(TxndbError):  # a time zone that this host does not know must lock nobody out
            settings.defaults[one.name] = settings.check(one.name, one.value)
    for name, value in (options or {}).items():
        settings.defaults[name.lower()] = settings.check(name, value)
    info = SessionInfo(
        user, database, found.id, backend_pid=services.new_process_id(), incarnation=services.host.incarnation
    )
    info.role_id = info.session_role_id = role.id
    session = Session(SessionContext(services, info, settings), UtilityStatements())
    session.env.routines = Routines(session)
    if found.id not in services.swept:
        services.swept.add(found.id)
        try:
            for schema in left_behind(services, catalog, found.id):
                await session.execute(f'DROP SCHEMA IF EXISTS "{schema}" CASCADE')
        except TxndbError:
            services.swept.discard(found.id)  # the next session tries again
    return session
