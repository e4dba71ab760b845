"""Statements on roles, owners, rights and policies, and the rights that all other DDL needs."""
