"""Assigns each session to a tenant: the group of sessions to which admission control gives one share of processor time.

A tenant's weight and limits are settings of roles and databases. By default, all sessions of a login role form one
tenant. If a database has such settings, all its sessions form one tenant, except that each role with such settings of
its own is a separate tenant within that database.
"""

from __future__ import annotations

from txndb.exceptions import ignoring_expected_errors
from txndb.resources.scheduler import Share
from txndb.sql.catalog.descriptors import DatabaseDesc, RoleDesc
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session.configuration.settings import TENANT_SETTINGS
from txndb.sql.session.context import SessionContext


def assign_tenant(context: SessionContext, catalog: Catalog) -> None:
    """Assign a session to its tenant, and set the tenant's weight and limits from this catalog."""
    role = catalog.role_or_database(context.identity.login.id)
    database = catalog.role_or_database(context.info.database_id)
    if not (isinstance(role, RoleDesc) and isinstance(database, DatabaseDesc)):
        return  # one of them was dropped
    role_settings = [setting for setting in role.settings if setting.name in TENANT_SETTINGS]
    database_settings, role_in_database_settings = (
        [
            setting
            for setting in database.settings
            if setting.role_id == role_id and setting.name in TENANT_SETTINGS
        ]
        for role_id in (0, role.id)
    )
    settings = context.settings
    for name in TENANT_SETTINGS:
        settings.defaults[name] = context.services.settings.get(name, SETTINGS[name].default)
    for setting in (*database_settings, *role_settings, *role_in_database_settings):
        with ignoring_expected_errors():  # Older releases stored these values without checking them.
            settings.defaults[setting.name] = settings.check(setting.name, setting.value)
    share = Share(
        role.id if role_settings or role_in_database_settings or not database_settings else 0,
        database.id if database_settings or role_in_database_settings else 0,
        int(settings.get("txndb.cpu_weight")),
        int(settings.get("txndb.cpu_limit")),
        catalog.version,
    )
    tenant = context.flow.tenant = context.services.scheduler.tenant(share)
    tenant.queue_length_max = int(settings.get("txndb.max_queue_length"))
    tenant.queue_delay_us_max = int(settings.get("txndb.max_queue_delay")) * 1000
