"""Numeric types: NUMERIC and MONEY arithmetic, mathematical functions, and the templates of `to_char` and
`to_number`.
"""
