"""The command `migrate`, which moves a live database by logical replication.

It uses only SQL and pg_dump, so either side can be txndb or PostgreSQL. It keeps no state outside the two databases.
"""
