"""Notifications: one bounded stream, published on any node, read on any, acknowledged once for the cluster."""
