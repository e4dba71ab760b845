"""The syntax that the server and its clients both read: SQL's tokens, connection strings and passwords."""
