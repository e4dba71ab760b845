"""A transaction's write buffer, which is a small log-structured merge tree in memory and scratch files (rule W1)."""
