"""Helpers for writing and running state machines."""
