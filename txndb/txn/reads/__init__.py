"""The reads of a transaction, with locks or from a snapshot."""
