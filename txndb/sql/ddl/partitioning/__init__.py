"""DDL that defines partitions and inheritance children."""
