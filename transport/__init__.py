"""Connects the members of one cluster, and authenticates each connection.

These rules hold for every connection:

* It uses TLS 1.3, and the peer is identified by its certificate alone. That must come from a trusted root, and have the
  name `raftcluster://<cluster>/<generation>/<node>`. Its public key must be *pinned*, which means that the cluster has
  recorded the key's hash for this member (`Peer.pins`).
* A peer without a certificate can do nothing but join, within limits on rate, number, size and time.
* Removing a member, changing its pin or dropping a root also closes the connections that exist already.

There is at most one link per peer. Messages arrive in order and at most once, between an `Up` and the next `Down`. A
link that fails takes its unread and unsent messages with it.

Begin with the interface in `ports.py`. `mesh.py` implements it, and says which thread does what. `DESIGN.md` has the
wire format.
"""
