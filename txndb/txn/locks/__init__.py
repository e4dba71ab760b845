"""Acquires, escalates, validates and releases the locks of a transaction at its gateway."""
