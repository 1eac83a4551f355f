"""Facts about a client from DNS: SPF and block lists. Begin with `checks`, then read `service`.

`checks` words the questions about a mail, `service` looks them up, and `rules` says what the answers mean.

Look-ups happen on the node that was asked, never in `apply`. `spf` and `spf_compiler` are imported at the first one,
because their library takes long to load.
"""
