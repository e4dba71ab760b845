"""Reads reference tables without locks and, once they are cached, without requests (rule N9)."""
