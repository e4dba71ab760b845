"""A node's SQL layer, and what it exchanges with those of the other nodes."""
