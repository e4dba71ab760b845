"""Statements that change privileges and row-level security policies."""
