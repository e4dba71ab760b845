"""Binds scalar expressions: names, operators, calls, casts and the subqueries within them."""
