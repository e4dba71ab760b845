"""The publishing side of logical replication: slots, and the decoding of row versions into a stream of changes."""
