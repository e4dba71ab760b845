"""Connections between nodes: persistent TCP connections for frequent messages, and gRPC for calls and Raft
snapshots.
"""
