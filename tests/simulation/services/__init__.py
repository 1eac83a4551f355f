"""Clients and checks of the built-in state machines in a simulation."""
