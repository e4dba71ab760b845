"""The stored formats of the indexes that are not plain B-trees: inverted, vector and expression indexes."""
