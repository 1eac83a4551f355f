"""The quarantine, `node.quarantine`: messages that are held back, and their release to each recipient.

Begin with `machine`, which has the envelopes and the states of a release; `envelope` checks addresses. `api` captures
and releases messages, and `delivery` sends one. DESIGN.md says how often a message can arrive, and why it cannot go
to another address.

`search` finds messages. It takes their records and headers from `reading` and `headers`, asks `matching` whether they
fit, and `verdict` what the filters say. With `serve --quarantine`, the `index` in its `index_file` makes that quick.

With `serve --quarantine` the node keeps the messages itself. `held_mail` holds what the `receiver` takes from Postfix,
in the `store`. `copies` brings the messages of other hosts there, and deletes those without a record; its `backlog` has
those that this host still lacks. `only_copies` finds those that no other host has.
"""
