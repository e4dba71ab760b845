"""DDL for the objects that are defined without columns or expressions, such as databases, collations and enums."""
