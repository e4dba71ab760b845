"""A node's real files: the data directory, the disk, and the I/O worker threads."""
