"""Sequences: their SQL functions, their stored counters, and the blocks of values that nodes cache."""
