"""Searches for interleavings and faults under which an application fails, as `Cluster.explore` offers.

`plans` draws operations and faults from a seed, and `trial` runs one plan with the user's `program`. `explorer` tries
many plans and shrinks the first that fails, which `report` then describes.
"""
