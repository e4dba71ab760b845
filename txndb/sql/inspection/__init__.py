"""Verifies tables at a snapshot, for INSPECT and `bt_index_check`: their indexes, and their validated constraints.

Invariants:
1. It takes no locks, and the functions that it calls cannot write to tables.
2. It reads keys directly, so no plan can assume what is to be verified.
3. Its memory does not grow with a table: sets of keys and sorts spill, and only the first problems are kept.
"""
