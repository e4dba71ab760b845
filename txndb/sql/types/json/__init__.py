"""The JSON and JSONB types: parsing and formatting, ordering, SQL/JSON paths, operators and functions."""
