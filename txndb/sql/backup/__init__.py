"""BACKUP and RESTORE: versions of keys, copied to files and back (docs/guides/backup.md)."""
