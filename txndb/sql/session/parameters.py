"""The session's parameters as functions and virtual tables see them: current_setting, set_config, pg_settings."""

from __future__ import annotations

from typing import Final

from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.catalog.standby_errors import read_write_during_recovery
from txndb.sql.catalog.tablespaces import check_default_tablespace
from txndb.sql.session.configuration.settings import Settings, warn_if_misleading
from txndb.sql.session.transactions import Transactions
from txndb.sql.types.corrections import Correction
from txndb.sql.types.postgres_versions import POSTGRES_18

TRANSACTION_PARAMETERS: Final = {
    name: SETTINGS[name].default
    for name in ("transaction_deferrable", "transaction_isolation", "transaction_read_only")
}
"""The parameters that are transaction modes rather than session settings, with their defaults."""

DATABASE_VERSION_SETTINGS: Final = (
    "txndb.function_version",
    "txndb.results_version",
    "txndb.stemmer_version",
    "txndb.unaccent_version",
)


class FunctionParameters:
    """Implements the catalog's `SessionParameters` over a session's settings and current transaction."""

    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._context = transactions.context

    def show(self, name: str) -> str:
        """Return a parameter's value as SHOW prints it."""
        context = self._context
        key = name.lower()
        if key in ("server_version", "session_authorization", "is_superuser", "in_hot_standby"):
            return context.parameters[key]
        if key in ("lc_collate", "lc_ctype"):
            return context.info.locale.get(key.replace("lc_", "dat")) or context.settings.show(name)
        if key == "txndb.results_version":
            return str(self._results_version())
        if key in DATABASE_VERSION_SETTINGS:
            versions = context.functions.catalog.database_versions(context.info.database_id)
            return str(getattr(versions, key.removeprefix("txndb.")))
        if key == "transaction_read_only":
            block = self._transactions.current
            is_read_only = context.reads_only if block is None else block.read_only or context.on_standby
            return "on" if is_read_only else "off"
        if key == "transaction_isolation":
            block = self._transactions.current
            requested = block.isolation if block is not None else ""
            return requested or context.settings.get("default_transaction_isolation")
        if key == "transaction_deferrable":
            return context.settings.get(key if key in context.settings.values else f"default_{key}")
        return context.settings.show(name)

    def _results_version(self) -> int:
        """Return FUNCTION_VERSION, or 18 for an upgraded database whose definitions have all got those results."""
        services = self._context.services
        catalog = self._context.functions.catalog
        database_id = self._context.info.database_id
        is_corrected = (
            catalog.corrections_of(database_id, services.kv.version_in_use) >= Correction.RESULTS_OF_18
        )
        if is_corrected and not services.may_keep_old_results(database_id):
            return POSTGRES_18.major
        return catalog.database_versions(database_id).function_version

    def described(self, name: str) -> tuple[str, str]:
        """Return a parameter's value and the value that RESET would give it, both in the base unit."""
        settings = self._context.settings
        parameter = SETTINGS[name]
        value = parameter.rounded(settings.get(name)) if parameter.unit else self.show(name)
        return value, parameter.rounded(settings.defaults.get(name, parameter.default))

    def set_config(self, name: str, value: str | None, local: bool) -> str:
        """Run SET or SET LOCAL. SET LOCAL lasts for the transaction block, and has no lasting effect outside one."""
        settings = self._context.settings
        key = name.lower()
        if key in TRANSACTION_PARAMETERS:
            return self._set_mode(key, TRANSACTION_PARAMETERS[key] if value is None else value)
        if key == "default_tablespace" and value:
            check_default_tablespace(self._context.functions.catalog, value)
        warn_if_misleading(key, value, self._context.locks.warn)
        if local and self._transactions.current is None:
            scratch_settings = Settings(settings.defaults)
            scratch_settings.permit = settings.permit
            scratch_settings.set(key, value)
            settings.keep_name(key)
            return scratch_settings.show(key)
        settings.set_for(key, value, local=local)
        self._transactions.settings_changed()
        return settings.show(key)

    def _set_mode(self, key: str, value: str) -> str:
        """Set a transaction mode, such as `transaction_read_only`, from set_config(). The calling statement has already
        started the transaction, so only some changes are allowed.
        """
        checked = self._context.settings.check(key, value)
        block = self._transactions.current
        if block is not None and key == "transaction_read_only":
            block.set_read_only(checked == "on")
        elif (key, checked) == ("transaction_read_only", "off") and self._context.on_standby:
            raise read_write_during_recovery()
        elif block is not None and key == "transaction_isolation":
            block.set_isolation(checked, self._context.info.has_snapshot_isolation)
        return checked
