"""What gives rows: scans, joins, sorts, groups. Each hands batches to the one above it."""
