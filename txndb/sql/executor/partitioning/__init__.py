"""Data changes of a table with partitions or children."""
