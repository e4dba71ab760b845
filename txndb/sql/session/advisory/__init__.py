"""Cluster-wide advisory locks."""
