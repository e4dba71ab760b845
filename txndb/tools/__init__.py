"""Tools that use the database: the demo, the benchmark, and a launcher for local clusters of node processes."""
