"""The storage engine on SQLite."""
