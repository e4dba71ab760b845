"""The node: replicas, routing, transactions and sessions, composed on top of an injected `Environment`."""
