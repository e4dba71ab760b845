"""Stores the syntax trees of views, defaults and other definitions in the catalog, and restores them."""
