"""What bounds the use of a node: the limits, and the scheduler that divides its time among tenants."""
