"""DNS lookups about a client: SPF and blocklists. Start with `checks`, then read `service`.

`checks` builds the questions about a mail, `service` looks them up, and `rules` interprets the answers.

Lookups happen on the node that received the check, never in `apply`. `spf` and `spf_compiler` are imported only on
first use or when the policy server starts, because their library is slow to load.
"""
