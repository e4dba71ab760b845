"""The stored state of subscriptions, and their dialog with publishers. `workers.subscriptions` applies the changes."""
