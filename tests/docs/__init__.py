"""Tests of the manual's generated reference pages and runnable examples."""
