"""The pages for people: a node's console, and drawings of traces. No page changes anything."""
