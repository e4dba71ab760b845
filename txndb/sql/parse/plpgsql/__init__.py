"""The PL/pgSQL parser: `statements.parse_body` turns a function's text into a `tree.Routine`."""
