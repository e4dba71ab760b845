"""One transaction of a session: its state, its read view and its use of the catalog."""
