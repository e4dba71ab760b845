"""Full-text search (PostgreSQL manual, chapter 12)."""
