"""DDL for functions, procedures, aggregates and triggers."""
