"""The cluster setting that keeps pg_cron off on a promoted standby, until the operator turns it on (rule J22).

The jobs are copied rows, so without it both sites could run them.
"""

from __future__ import annotations

from txndb.sql.session.blocks.block import Block


def turn_cron_off(block: Block) -> None:
    """Have the commit of `block` keep all nodes from starting the jobs of pg_cron."""
    block.policy_changes += (block.services.admin.control.setting_change("cron.enabled", "off"),)
