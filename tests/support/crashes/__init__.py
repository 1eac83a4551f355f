"""Crash tests with real node processes: every acknowledged write must survive, and be applied exactly once."""
