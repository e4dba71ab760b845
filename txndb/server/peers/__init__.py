"""Connections between nodes: framed messages for the hot path, and gRPC for calls and snapshots."""
