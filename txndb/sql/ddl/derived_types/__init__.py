"""DDL for the types that are built from other types: composite types, domains and ranges."""
