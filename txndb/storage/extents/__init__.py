"""The passes over a store's extents (`txndb.storage.extent_map`), which find garbage and measure sizes."""
