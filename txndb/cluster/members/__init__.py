"""Cluster membership: identities, addresses and joining."""
