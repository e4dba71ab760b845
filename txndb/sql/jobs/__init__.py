"""Durable jobs and backup schedules: their records, claims and system tables (docs/architecture/jobs.md)."""
