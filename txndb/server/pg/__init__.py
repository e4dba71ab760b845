"""The pgwire server, which connects client sockets to SQL sessions."""
