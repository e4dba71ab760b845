"""The binder: resolves the names and types of a syntax tree, and produces a logical plan."""
