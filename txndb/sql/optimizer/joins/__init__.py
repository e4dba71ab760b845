"""Join planning: the graph of a block of joins, the methods for one join, and the search for an order."""
