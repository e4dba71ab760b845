"""Turns a statement's text into a compiled plan."""
