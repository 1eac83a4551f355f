"""Leases in one process: `api` acquires one, `holder` renews it and gives it up in time."""
