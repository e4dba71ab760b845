"""The executor: compiled expressions, operators, DML, constraint checks and sequences."""
