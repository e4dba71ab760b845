"""CREATE, ALTER and DROP SUBSCRIPTION (docs/architecture/subscriptions.md)."""
