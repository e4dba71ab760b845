"""What bounds the use of a node: the limits, the scheduler that divides its time, and the pacer of background work."""
