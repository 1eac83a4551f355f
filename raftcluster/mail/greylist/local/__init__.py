"""Local greylisting from the node's own table, used without a quorum or while `replicate` is off.

Start with `decisions`. `records` implements the table, and `clock` provides the time for local decisions.
"""
