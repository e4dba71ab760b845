"""Statements on rights and policies."""
