"""The operators: scans, joins, sorts and aggregates. Each passes batches of rows to the one above it."""
