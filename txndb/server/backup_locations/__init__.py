"""The places to which backups go: directories, and the buckets of object stores."""
