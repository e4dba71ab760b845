"""Support for the tests of logical replication."""
