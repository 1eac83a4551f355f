"""Helpers for work that runs on other threads, and the supervision of that work."""
