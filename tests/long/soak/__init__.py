"""Soak tests: resource usage must not grow during hours of moderate load."""
