"""COPY: rows from and to the client, as text or CSV."""
