"""Statements that are not planned: transaction control, settings, DDL, EXPLAIN, SHOW, PREPARE, cursors."""
