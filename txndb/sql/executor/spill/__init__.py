"""Containers for rows that may not fit in memory. They all spill to a `txndb.memory.blocks.BlockFile`.

| To hold | Use |
|---|---|
| rows that are read again, in any order, and stay in memory while the budget has room | `stores.RowStore` |
| work for later, which keeps only one batch in memory and can be truncated | `spool.Spool` |
| SQL values that were seen | `stores.ValueSet` |
| encoded keys that were seen, for which byte equality is enough | `txndb.txn.buffer.key_set.KeySet` |
| rows that are processed by the hash of a key, one partition at a time | `accounts.Partitions` |
| rows that must all be in memory | `accounts.PinnedRows` |

Memory that outlives its operator is released by `__del__`, and that of large values when `MemoryBudget.release_values`
finds no other reference to them. A reference cycle through a container therefore delays the release.
"""
