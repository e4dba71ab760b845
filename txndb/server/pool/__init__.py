"""The worker processes that do a node's pure bulk work (rule Z7)."""
