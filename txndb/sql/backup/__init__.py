"""BACKUP and RESTORE, which copy MVCC versions of keys to files and back (docs/guides/backup.md)."""
