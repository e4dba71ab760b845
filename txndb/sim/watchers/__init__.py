"""Invariants that are checked continuously while a simulated cluster runs."""
