"""The job that applies a publisher's changes (docs/architecture/subscriptions.md)."""
