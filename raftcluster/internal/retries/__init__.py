"""Idempotent calls: request ids, and the detection of a call that is retried after it took effect."""
