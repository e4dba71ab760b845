"""Runs a plan in a transaction, and delivers its rows."""
