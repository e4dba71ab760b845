"""Reports what a session is doing to other sessions, to its client and to the log."""
