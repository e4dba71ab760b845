"""Binds SELECT and its clauses."""
