"""Read-only HTML pages: a node's web console, and drawings of traces."""
