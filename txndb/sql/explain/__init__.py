"""EXPLAIN: describes a physical plan as a tree of PostgreSQL's nodes, measures its execution, and prints it."""
