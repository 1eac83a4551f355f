"""Automatic cluster formation from settings that are the same on every host: a name, a host list and a secret.

Start with `empty_host`, which founds or joins the cluster. `inviter` is the member's side. `roster` defines the
settings, and `protocol` defines the authenticated messages. The manual is docs/cluster/forming.md.

1. Only the first host on the list founds the cluster. It does so only when every other listed voter has just proven its
   identity, reported that it is empty, and agreed on whether the cluster has mail. Observers need not answer.
2. A host does not answer while it is founding or joining. So a host that has a node, or is about to have one, is never
   counted as empty.
3. A host has a `mark` outside its data directory if it was a member, or has heard from an observer that is a member.
   Such a host does not count as empty, so it can only join. While the volume that held its data is not mounted, it does
   not join either.
4. Nothing else is stored beyond what `init` and `join` store. After a crash, a host finds out what is left to do by
   polling the other hosts again.
"""
