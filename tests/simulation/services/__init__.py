"""Invariants of the built-in state machines in a simulation."""
