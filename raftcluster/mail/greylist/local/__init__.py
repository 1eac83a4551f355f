"""The node decides by a table of its own, without a quorum or while `replicate` is off. Begin with `decisions`.

`records` has that table, and `clock` the time by which the node decides.
"""
