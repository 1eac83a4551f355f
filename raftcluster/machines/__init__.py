"""Replicated state: one package per state machine, each with its tables, its commands and its rules.

Begin with `leases`, the smallest. In each package `machine` has the tables and the commands. `common` and `trail` (numbered acts for the
audit) are shared by the packages, which otherwise do not import one another. What one node does with the state is in `raftcluster.greylist`
and `raftcluster.apis`.

Everything here is pure, and must give the same result on every node and in every version: a released table, command, result or text of
a rejection is never changed.
"""
