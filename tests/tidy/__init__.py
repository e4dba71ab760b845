"""Lint-style checks of the source code and the documentation."""
