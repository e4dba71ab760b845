"""The statements and the job of subscriptions (docs/architecture/subscriptions.md)."""
