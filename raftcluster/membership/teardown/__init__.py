"""Destruction of a cluster: the replicated commands, the signed proof, and the cleanup on each node."""
