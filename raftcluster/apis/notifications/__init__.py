"""Notifications in one process.

The place of a consumer is committed after its notifications are handled and before more than a batch of others is delivered: a crash
repeats at most that batch.
"""
