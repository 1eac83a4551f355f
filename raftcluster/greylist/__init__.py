"""Greylisting on one node: defers mail of unknown triplets until the sender retries, with one memory for all nodes.

Begin with `api`, whose head names the steps of a check, then read `request` and `decider`. `lists/` exempts mail, or enforces a wait;
`lookups/` asks DNS; `predecessors/` imports the data of other greylisters, and no check uses it. The replicated state is
`raftcluster.machines.greylist`. DESIGN.md explains what happens without the cluster, and why.

A verdict that is not degraded follows from a committed record (with `replicate` off: from this node's own, joined with that), or its reason
says why no record was needed.
"""
