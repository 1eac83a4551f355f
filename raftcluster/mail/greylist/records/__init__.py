"""Access to the stored triplets outside the path of a check.

* `api` and `remote` implement `node.greylist.records`, using `record_file` for exports.
* `correspondents` stores the addresses that local users write to. `postfix_log` extracts such addresses from a log.
* `wait_states` tells the help desk whether a mail is still waiting, and `wait_endings` keeps that state up to date.
* `idle_expiry` keeps expiry running on an idle cluster, and `rewind` adjusts the records of a restored cluster.
"""
