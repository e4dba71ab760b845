"""Cheaper ways to run common statements, which give the same results as the general route."""
