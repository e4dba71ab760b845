"""The text, CSV and binary formats of COPY, and the conversion of their fields to stored rows."""
