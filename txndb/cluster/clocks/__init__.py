"""The cluster's clocks: the bound on their error, and the comparison of each node's clock with the others."""
