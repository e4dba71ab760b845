"""A node's memory budget, and the scratch files that hold what does not fit in it."""
