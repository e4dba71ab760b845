"""The PostgreSQL wire protocol (version 3.0) as a pure codec between bytes and messages, for both sides, without I/O.

`framing` splits the stream, `frontend` has the messages of clients and `backend` those of servers. A server feeds
`frontend.FrontendParser` and writes with the builders of `backend`; a client does the reverse.
"""
