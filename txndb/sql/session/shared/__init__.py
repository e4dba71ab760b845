"""The services and statistics that all sessions of a node share."""
