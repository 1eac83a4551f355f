"""Cluster membership: joining, promotion, removal, certificate generations, and destruction of a cluster.

Start with `machine`, which documents the rules of the replicated state. Then read `decisions`, which compares that
state with a node's own, and `reconciler`, which performs the resulting actions. Each kind of change has its own module:
`joining/`, `promotion`, `roles`, `removal`, `address_change`, `generations`, `destruction`. `api` and `certs` are the
interface for operators and applications.

Rules:

* `machine` and all modules that it imports are deterministic and do no I/O or cryptography.
* All actions are idempotent, and a node reports only what is durable on its disk.
* Private keys never leave their node. Only public material is replicated.

DESIGN.md lists the invariants and the reasons for them.
"""
