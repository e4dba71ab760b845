"""Translates logical plans to SQL for DuckDB, whose answers are exactly those of the row executor (rules V5 and V6)."""
