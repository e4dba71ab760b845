"""Placement of replicas and leases: repair, rebalancing, merges and decommissioning."""
