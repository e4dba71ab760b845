"""DDL: statements that change descriptors, and the rows and index entries that follow from it."""
