"""The constraint checks and referential actions that run at the end of a statement or a transaction."""
