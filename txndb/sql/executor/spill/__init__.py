"""Containers for rows that may not fit in memory."""
