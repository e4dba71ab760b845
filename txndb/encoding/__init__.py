"""The storage formats of SQL data: keys whose byte order is the SQL sort order, and rows encoded as msgpack."""
