"""Finds the cluster's row changes for logical replication, and looks after the replication slots."""
