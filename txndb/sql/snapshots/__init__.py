"""Lets outside engines read one snapshot of a table in parts (rule U7)."""
