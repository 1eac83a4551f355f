"""Authenticated connections between the members of one cluster.

These rules hold for every connection between nodes:

* It uses TLS 1.3, and the peer is identified by its certificate alone. The certificate must come from a trusted root
  and have the name `raftcluster://<cluster>/<generation>/<node>`. Its public key must be *pinned*, which means that the
  cluster has recorded the key's hash for this member (`Peer.pins`).
* A peer without a certificate can only join or make public queries, subject to limits on rate, number of connections,
  size and time.
* Removing a member, changing its pin or dropping a root also closes existing connections.

There is at most one link per peer. Messages arrive in order and at most once, between an `Up` and the next `Down`. When
a link fails, its unread and unsent messages are lost.

Start with the interface in `ports.py`. `mesh.py` implements it and describes the threading model. `DESIGN.md` describes
the wire format.
"""
