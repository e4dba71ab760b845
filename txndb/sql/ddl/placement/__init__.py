"""DDL that decides where a table's rows are stored."""
