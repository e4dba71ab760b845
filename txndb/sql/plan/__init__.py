"""The data structures of plans: bound expressions, logical operators and physical operators."""
