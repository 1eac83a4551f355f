"""Forms a cluster from settings that are the same on every host: its name, its hosts and a secret.

Begin with `empty_host`, which founds or joins; `inviter` is a member's side. `roster` has the settings, and `protocol`
the proofs. The manual is docs/cluster/roster.md.

1. Only the first host of the list founds, and only when each other host has just proven to be that host, to be empty,
   and to want the same kind of cluster: with mail or without. Observers need not answer.
2. A host does not answer while it founds or joins. So a host that has a node, or is about to have one, is never counted
   as empty.
3. A host that was a member, or has heard from an observer that is one, has a `mark` outside its data directory. It does
   not count as empty, and so it can only join. While the volume that had its data is not mounted, it does not join
   either.
4. Nothing else is stored but what `init` and `join` store. After a crash the same questions find what is left to do.
"""
