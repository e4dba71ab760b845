"""COPY: transfers rows from and to the client in text, CSV or binary format."""
