"""Container types: arrays, records, ranges and multiranges."""
