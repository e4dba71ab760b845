"""A node's background work: ticks, liveness, splits, up-replication and garbage collection."""
