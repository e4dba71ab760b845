"""The one writer of rows and index entries, and what it must also write for published tables."""
