"""Execution of user-defined functions, procedures and triggers."""
