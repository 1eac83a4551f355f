"""Replicated objects beside plain PySyncObj, and beside state machines that are written by hand."""
