"""The date, time and interval types: calendar arithmetic, time zones, text forms, functions and `to_char` templates."""
