"""The settings with which the nodes of a test cluster start."""

from __future__ import annotations

from collections.abc import Mapping

from txndb.resources.limits import NodeLimits
from txndb.server.config import ConfigError, parse_limits, parse_settings


class NodeSettings:
    """Checks what `txndb start` takes as `--set` and `--limit`, and raises `ValueError` where that would refuse it."""

    def __init__(
        self,
        compatibility: str | None,
        settings: Mapping[str, object] | None,
        limits: Mapping[str, object] | None,
    ) -> None:
        setting_items = _as_items(settings)
        if compatibility is not None:
            setting_items.append(f"txndb.compatibility={compatibility}")
        limit_items = _as_items(limits)
        try:
            self.defaults = parse_settings(setting_items)
            parsed = parse_limits(limit_items)
        except ConfigError as error:
            raise ValueError(f"the nodes cannot start with {error}") from None
        self.limits: dict[str, int] = {
            field: getattr(parsed, field)
            for field in NodeLimits.__struct_fields__
            if field.removesuffix("_us") in (limits or ())
        }
        """The fields of `NodeLimits` that were given."""
        self.flags = [f"--set={item}" for item in setting_items] + [f"--limit={item}" for item in limit_items]


def _as_items(values: Mapping[str, object] | None) -> list[str]:
    return [f"{name}={value}" for name, value in (values or {}).items()]
