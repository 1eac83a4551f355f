"""Facts about a client from DNS: SPF and block lists. Begin with `service`.

Look-ups happen on the node that was asked, never in `apply`. `spf` is imported at the first one, because its library takes
long to load.
"""
