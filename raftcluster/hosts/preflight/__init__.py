"""Preflight checks, which run on hosts before an installation."""
