"""Rebuilds a bank from a replication slot under faults, and checks it after every transaction (rules X2 to X17)."""
