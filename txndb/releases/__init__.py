"""What keeps releases compatible with each other: versions, builds, and the former names of modules."""
