"""Table statistics: how they are sampled, stored, cached on each node and refreshed."""
