"""The quarantine, `node.quarantine`: messages that are held back, and their release to each recipient.

Begin with `machine`, which has the envelopes and the states of a release; `envelope` checks addresses. `api` has the
calls, and `results` what they return. `release` takes the steps of a release, and `delivery` sends the message.
DESIGN.md says how often a message can arrive, why it cannot go to another address, and when it is evicted.

`search/` finds messages. `headers` decodes their headers, and `verdict` reads what the filters have written there.
`upkeep` has the rules for acts on many messages.

With `serve --quarantine` the node keeps the messages itself. `held_mail` holds what the `receiver` takes from Postfix,
in the `store`. `copies/` brings the messages of other hosts there, and deletes those without a record.
"""
