"""Leases, `node.lease`: they let a job that is scheduled on every node run on only one node at a time.

Start with `machine`, which grants leases in cluster time. `api` acquires a lease, and `holder` renews it and gives it
up in time. Every acquisition is a log entry, so leases are not suitable as locks for short critical sections.
"""
