"""Firewall rules that restrict a node's port to cluster members."""
