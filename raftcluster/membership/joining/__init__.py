"""Joining: how a host without a valid certificate becomes a member, or becomes one again.

Start with `join`, the new node's side. `admission` is the member's side, and `join_protocol` defines their messages.
`address_trial` tests connectivity in both directions. `readmission` brings back a member that missed a generation.
"""
