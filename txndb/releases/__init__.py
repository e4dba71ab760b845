"""What keeps releases compatible with each other: cluster versions, and the former names of modules."""
