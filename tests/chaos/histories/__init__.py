"""Generated histories of membership commands, which are mistyped, repeated, interrupted and hit by failing hosts.

Begin with DESIGN.md and `history`. The hosts, the traffic and the operator are those of `tests.chaos.stories`.
"""
