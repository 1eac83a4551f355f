"""Replicated objects beside plain PySyncObj."""
