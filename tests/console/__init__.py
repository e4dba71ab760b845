"""Tests of the console's pages and of the timeline, without a browser."""
