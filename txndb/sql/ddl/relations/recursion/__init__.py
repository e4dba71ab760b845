"""Propagates DDL on a table to its partitions and inheritance children."""
