"""The harnesses that the benchmarks share."""
