"""DDL for publications."""
