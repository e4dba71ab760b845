"""Tests of the manual: generated references, and examples that run."""
