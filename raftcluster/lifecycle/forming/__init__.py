"""Automatic cluster formation from settings that are the same on every host: a name, a host list and a secret.

Start with `empty_host`, which founds or joins the cluster. `inviter` is the member's side. `roster` defines the
settings, and `protocol` the authenticated messages. The manual is docs/cluster/roster.md.

1. Only the first host on the list founds the cluster, and only when every other host has just proven its identity,
   that it is empty, and that it wants the same kind of cluster: with or without mail. Observers need not answer.
2. A host does not answer while it is founding or joining. So a host that has a node, or is about to have one, is never
   counted as empty.
3. A host that was a member, or has heard from an observer that is one, has a `mark` outside its data directory. It does
   not count as empty, so it can only join. While the volume that held its data is not mounted, it does not join either.
4. Nothing else is stored beyond what `init` and `join` store. After a crash, asking the same questions again finds what
   is left to do.
"""
