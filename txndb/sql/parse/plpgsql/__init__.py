"""The syntax of PL/pgSQL: `statements.parse_body` makes a `tree.Routine` of a function's text."""
