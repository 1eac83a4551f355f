"""Quarantine: the envelopes of messages that the product holds back, and their release to each recipient.

Begin with `machine`, the states of a release. `envelope` checks addresses.
DESIGN.md says how often a message can arrive, and why it cannot go to another address.
"""
