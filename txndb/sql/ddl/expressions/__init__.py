"""Stores the expressions and queries in DDL, and checks what they may contain."""
