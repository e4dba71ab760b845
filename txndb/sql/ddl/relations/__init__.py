"""CREATE and ALTER of tables, indexes, views and sequences."""
