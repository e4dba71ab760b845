"""How DDL on a table reaches its partitions and children."""
