"""Computes, fills and removes the entries of indexes."""
