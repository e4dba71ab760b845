"""Tests of the codec and the server for PostgreSQL's wire protocol."""
