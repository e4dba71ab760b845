"""A node's columnar copies of tables, and the queries that read them (rules V1 to V4)."""
