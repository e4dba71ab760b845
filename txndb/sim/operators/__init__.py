"""Actors on a simulated cluster other than its clients: operators, schema changes and historical reads."""
