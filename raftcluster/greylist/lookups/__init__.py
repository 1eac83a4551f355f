"""Facts about a client from DNS: SPF and block lists. Begin with `service`.

Look-ups happen on the node that was asked, never in `apply`. `resolver` and `spf` are imported at the first one, because their
libraries take longer to load than a node takes to start.
"""
