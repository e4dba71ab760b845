"""A node's memory budget, and the scratch files that hold what does not fit in it."""

from txndb.releases.aliases import names_of_former_module

__getattr__ = names_of_former_module(__name__)
