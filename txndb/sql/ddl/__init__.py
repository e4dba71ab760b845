"""DDL statements, which change descriptors and bring rows and index entries in line with them."""
