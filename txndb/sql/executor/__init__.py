"""Running plans: expressions compiled, operators that pass rows on, data changes, DDL, sequences."""
