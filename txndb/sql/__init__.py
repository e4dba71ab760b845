"""The SQL layer: parses, binds, optimizes and executes statements in sessions."""
