"""Sequences: their SQL functions, their stored counters, and the blocks of values that nodes cache."""

from txndb.releases.aliases import names_of_former_module

__getattr__ = names_of_former_module(__name__)
