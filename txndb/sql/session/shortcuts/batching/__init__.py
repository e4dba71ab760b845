"""Autocommit statements of different sessions that run as one snapshot or one transaction (rules B1 to B4)."""
