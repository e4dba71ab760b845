"""The stored state of subscriptions, and their dialog with publishers. `commands.subscriptions` applies the changes."""
