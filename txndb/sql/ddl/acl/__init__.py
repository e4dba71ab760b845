"""Statements that change roles, privileges and row-level security policies."""
