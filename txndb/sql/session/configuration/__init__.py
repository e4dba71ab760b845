"""A session's settings, and the user, search path and timeouts that follow from them."""
