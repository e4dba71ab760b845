"""The optimizer: rewrites a logical plan, and chooses the physical plan that runs it."""
