"""A session's named objects: prepared statements, portals and cursors."""
