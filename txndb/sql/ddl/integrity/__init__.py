"""Foreign keys and NOT NULL constraints, which several kinds of DDL statements have to maintain."""
