"""Definitions of tables with parents or children."""
