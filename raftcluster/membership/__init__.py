"""Members of the cluster: joining, promotion, removal, certificate generations, and the end of a cluster.

Begin with `machine`, whose text has the rules of the replicated state, then read `decisions`, which compares that state
with a node's own, and `reconciler`, which performs the resulting actions. Each change has its place:
`joining/`, `promotion`, `roles`, `removal`, `address_change`, `generations`, `destruction`. `api` and `certs` are for
operators and embedding programs.

Rules that bind:

* `machine` and all modules that it imports are deterministic and do no IO or cryptography.
* All actions are idempotent, and a node reports only what is durable on its disk.
* Private keys never leave their node. What is replicated is public.

DESIGN.md has the invariants and the reasons for them.
"""
