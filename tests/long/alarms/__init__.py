"""Alarms of real processes."""
